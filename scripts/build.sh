#!/usr/bin/env bash
# Builds mks, the default plugins and the bindings of the SDK. ./dev sources this file.
# shellcheck disable=SC2154

# Builds mks in the profile $1 (dev or release) for the adapter $2. RocksDB compiles slowly, so only its adapter enables
# it.
build_mks() {
  local profile=$1 adapter=$2 flags=()
  [ "$profile" != release ] || flags+=(--release)
  [ "$adapter" != rocksdb ] || flags+=(--features rocksdb)
  step "building mks ($profile${flags[*]:+, }${flags[*]}) into $CARGO_TARGET_DIR"
  [ -d "$(built_in "$profile")" ] || note "the first build compiles all dependencies; the README says how long that takes"
  bounded "$build_timeout" cargo build --locked -p mks "${flags[@]}" || die "the build failed; see above"
}

# Prints the directory of cargo's binaries for the profile $1.
built_in() { [ "$1" = release ] && echo "$CARGO_TARGET_DIR/release" || echo "$CARGO_TARGET_DIR/debug"; }

cmd_bindings() { need_basics; need_rust; cargo run --quiet -p mks-bindgen; }

cmd_plugins() {
  need_toolchain
  step "building the default components"
  bounded "$build_timeout" cargo build -p mks-sandbox || die "the build failed; see above"
  # Lists the components that the binary embeds. If several builds exist, only the latest file of each name is listed.
  find "$CARGO_TARGET_DIR"/debug/build/mks-sandbox-*/out -name '*.wasm' -printf '%T@ %8s bytes  %p\n' | sort -rn |
    awk -F/ '!seen[$NF]++ { sub(/^[^ ]+ /, ""); print }'
}
