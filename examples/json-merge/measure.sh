#!/usr/bin/env bash
# Prints the table of costs in docs/plugins/languages.md. It needs jq, and the toolchain of each language.
# Usage: measure.sh [LANGUAGE...], with `mks` on the PATH. With MKS_ADDR, it also installs each plugin on that cluster.
# The build includes the download of jco or componentize-py. It uses the caches in ~/.cache, also that of native code.
set -euo pipefail

here=$(dirname "$(readlink -f "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
declare -A source=([rust]=src/lib.rs [go]=plugin.go [js]=plugin.js [python]=plugin.py)
[ $# -gt 0 ] || set -- rust go js python

mkdir "$work/values"
for first in 0 5; do
  jq -nc "[range($first; $first + 10) | {key: \"field-\(.)\", value: \"text \(.)\"}] | from_entries" >"$work/values/$first"
done

echo "| language | component | build | compilation | install | one merge | memory |"
echo "|---|---|---|---|---|---|---|"
for lang; do
  plugin="$work/$lang" component="$work/$lang.wasm" install=null
  mks plugin new "json-merge-$lang" --lang "$lang" --world value-resolver --directory "$plugin" >/dev/null
  cp "$here/$(basename "${source[$lang]}")" "$plugin/${source[$lang]}"
  [ "$lang" != rust ] || cargo add --quiet --manifest-path "$plugin/Cargo.toml" serde_json
  build=$(mks --json plugin build "$plugin" --output "$component" | jq .ms)
  [ -z "${MKS_ADDR:-}" ] || install=$(mks --json plugin install "$component" --wait 10m | jq .ms)
  # With an empty cache, `check` compiles the component.
  XDG_CACHE_HOME="$work/cache" mks --json plugin check "$component" --cases 1 --values "$work/values" |
    jq -r --arg lang "$lang" --argjson build "$build" --argjson install "$install" '
      def shown(unit; name): if . then "\(. / unit * 100 | round / 100) \(name)" else "-" end;
      [ $lang, (.bytes | shown(1e6; "MB")), ($build, .compile_ms, $install | shown(1e3; "s")),
        (.figures.calls[] | select(.call == "one conflict by value") | .median_ns | shown(1e6; "ms")),
        (.figures.memory_bytes | shown(1048576; "MiB"))
      ] | "| \(join(" | ")) |"'
done
