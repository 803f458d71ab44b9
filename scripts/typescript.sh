#!/usr/bin/env bash
# Builds, installs and tests clients/typescript, and leaves no file in the checkout. ./dev sources this file.
# shellcheck disable=SC2034,SC2154

typescript_build="$CARGO_TARGET_DIR/typescript-client/build"
# A project that has installed the packed client, as that of a user would. The tests are compiled in it.
typescript_project="$CARGO_TARGET_DIR/typescript-client/project"
export MKS_TYPESCRIPT_PROJECT=$typescript_project

# Runs npm in the directory $1.
npm_in() {
  bounded "$packages_timeout" env --chdir "$1" npm --loglevel=error --no-audit --no-fund --prefer-offline "${@:2}" >&2 ||
    die "npm $2 failed in $1; see above"
}

# Runs the function $1, unless it has succeeded on the same content of the other arguments, which are paths.
unless_done() {
  local marker="$typescript_project/$1.done" digest
  digest=$(find scripts/typescript.sh "${@:2}" -type f -exec sha256sum {} + | sort)
  [ "$digest" != "$(cat "$marker" 2>/dev/null)" ] || return 0
  rm -f "$marker"
  "$@"
  echo "$digest" >"$marker"
}

# Packs a copy of the given sources, and installs the package into a new project.
pack_typescript_client() {
  local package="$typescript_build/clients/typescript"
  step "building and installing the TypeScript client"
  rm -rf "$typescript_build" "$typescript_project"
  mkdir -p "$typescript_build" "$typescript_project"
  cp -r --parents "$@" "$typescript_build"
  npm_in "$package" ci --include=dev --ignore-scripts
  npm_in "$package" pack
  mv "$package"/mks-client-*.tgz "$typescript_project/mks-client.tgz"
  # The client's lock file pins the versions in the project too.
  cp "$package/package-lock.json" "$typescript_project"
  printf '{ "type": "module", "dependencies": { %s"typescript6": "npm:@typescript/typescript6", "mks-client": "file:mks-client.tgz" } }\n' \
    "$(printf '"%s": "*", ' typescript @types/{node,express-session} esbuild express{,-session,-rate-limit} keyv)" \
    >"$typescript_project/package.json"
  npm_in "$typescript_project" install --ignore-scripts
}

compile_typescript_tests() {
  rm -rf "$typescript_project/tests"
  mkdir "$typescript_project/tests"
  cp "$@" "$typescript_project/tests"
  "$typescript_project/node_modules/.bin/tsc" --project "$typescript_project/tests" >&2 || die "tsc failed; see above"
}

# Both steps check types.
install_typescript_client() {
  need_node
  unless_done pack_typescript_client clients/typescript/{src,*.json,*.yaml,*.md,LICENSE-*} proto/mks/v1/{kv,admin}.proto
  unless_done compile_typescript_tests clients/typescript/tests/* tests/clients/driver.ts
}

# Runs the tests of the installed package. Logs go to the directory $1.
run_typescript_tests() {
  local filter patterns=()
  # The report shows the names of tests with a prefix, and with underscores between their words.
  for filter in "${filters[@]#typescript::}"; do patterns+=("--test-name-pattern=.*${filter//_/\\W+}"); done
  logged "$1/typescript" typescript in_test_environment clients/typescript node "${patterns[@]}" \
    --test-reporter "$typescript_project/tests/reporter.js" "$typescript_project/tests/main.js"
}
