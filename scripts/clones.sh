#!/usr/bin/env bash
# Lets several clones use one build directory. ./dev sources this file.
#
# Cargo compares only the times of files. It would keep what another clone has compiled, with that clone's sources and
# paths.

# Whether this clone and the clone $1 have the same files, and no uncommitted changes.
has_same_sources() {
  local here there
  here=$(git rev-parse 'HEAD^{tree}' && git status --porcelain) || return 1
  there=$(git -C "$1" rev-parse 'HEAD^{tree}' && git -C "$1" status --porcelain) || return 1
  [ "$here" = "$there" ] && [[ $here != *$'\n'* ]]
} 2>/dev/null

# Makes cargo keep what the clone $1 has compiled from the same sources, except for the tests that know its path.
reuse_build_of() {
  local path rules
  git ls-tree -r -t -z --name-only HEAD | while IFS= read -r -d '' path; do touch -h -r "$1/$path" "$path"; done
  for rules in "$CARGO_TARGET_DIR"/debug/build/mks-*/*/out/*.d; do
    grep -qs '^# env-dep:CARGO_MANIFEST_DIR=' "$rules" || continue
    grep -qF "env-dep:CARGO_MANIFEST_DIR=$PWD/" "$rules" && continue
    rm -rf "${rules%/out/*}/fingerprint"
  done
}

# Discards what another clone has compiled of the project's crates. CI keeps it if the sources are the same. The build
# then watches files of both clones, so any other use discards it.
forget_other_clone() {
  local marker="$CARGO_TARGET_DIR/clone" mixed="$CARGO_TARGET_DIR/clone-mixed" last=$PWD
  mkdir -p "$CARGO_TARGET_DIR"
  [ ! -e "$marker" ] || last=$(cat "$marker")
  if [ "$last" != "$PWD" ] && in_ci && has_same_sources "$last"; then
    step "the last build was that of $last, which has the same sources"
    touch "$mixed"
    reuse_build_of "$last"
    return
  fi
  if [ "$last" != "$PWD" ] || [ -e "$mixed" ]; then
    step "another clone has built, so the project's crates are compiled again"
    find "$CARGO_TARGET_DIR" -maxdepth 7 -name released -prune -o -path '*/build/mks-*/fingerprint' -prune -exec rm -r {} +
  fi
  rm -f "$mixed"
  echo "$PWD" >"$marker"
}
