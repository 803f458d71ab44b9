#!/usr/bin/env bash
# Builds mks, the default plugins and the bindings of the SDK. ./dev sources this file.
# shellcheck disable=SC2154

# $1: dev or release; $2: adapter. RocksDB takes long to compile, so only who asks for it waits for it.
build_mks() {
  local profile=$1 adapter=$2 flags=()
  [ "$profile" != release ] || flags+=(--release)
  [ "$adapter" != rocksdb ] || flags+=(--features rocksdb)
  step "building mks ($profile${flags[*]:+, }${flags[*]}) into $CARGO_TARGET_DIR"
  [ -d "$(built_in "$profile")" ] || note "the first build compiles all dependencies; the README says how long that takes"
  bounded "$build_timeout" cargo build --locked -p mks "${flags[@]}" || die "the build failed; see above"
}

# Directory of cargo's binaries for a profile.
built_in() { [ "$1" = release ] && echo "$CARGO_TARGET_DIR/release" || echo "$CARGO_TARGET_DIR/debug"; }

cmd_bindings() { need_basics; need_rust; cargo run --quiet -p mks-bindgen; }

cmd_plugins() {
  need_toolchain
  step "building the default components"
  bounded "$build_timeout" cargo build -p mks-sandbox || die "the build failed; see above"
  # What is embedded in the binary; of several builds the latest one's.
  find "$CARGO_TARGET_DIR"/debug/build/mks-sandbox-*/out -name '*.wasm' -printf '%T@ %8s bytes  %p\n' | sort -rn |
    awk -F/ '!seen[$NF]++ { sub(/^[^ ]+ /, ""); print }'
}
