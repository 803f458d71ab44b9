#!/usr/bin/env bash
# Builds mks, the default plugins and the bindings of the SDK. ./dev sources this file.
# shellcheck disable=SC2154

# The packages of every build in the profile dev. The operator is left out, because kube would add features to others,
# and so is the module of the Python client, which maturin builds.
dev_packages=(--workspace --exclude mks-operator --exclude mks-python)

# Builds mks in the profile $1: dev, profiling or release. An optimised build has RocksDB only if the caller enabled it.
#
# Cargo derives the features of a crate from the selected packages, and includes their dev-dependencies if it builds a
# test. So the profile dev selects the packages of `./dev test` and one small test, and both commands share every crate.
build_mks() {
  local profile=$1 selection=(-p mks-cli)
  if [ "$profile" = dev ]; then
    selection=("${dev_packages[@]}" --bin mks --test arch)
    has_rocksdb || want_rocksdb
  fi
  step "building mks ($profile${rocksdb_flags[*]:+, with RocksDB}) into $CARGO_TARGET_DIR"
  [ -d "$(built_in "$profile")" ] || note "the first build compiles all dependencies; the README says how long that takes"
  bounded "$build_timeout" cargo build --locked --profile "$profile" "${selection[@]}" "${rocksdb_flags[@]}" ||
    die "the build failed; see above"
}

# Prints the directory of cargo's output. It is another one if the user's configuration names a target.
output_directory() {
  local target
  target=$(RUSTC_BOOTSTRAP=1 cargo -Z unstable-options config get --format json-value build.target 2>/dev/null | cut -d'"' -f2) || true
  [ "$target" != host-tuple ] || target=$(rustc --print host-tuple)
  echo "$CARGO_TARGET_DIR${target:+/$target}"
}

# Prints the directory of cargo's binaries for the profile $1.
built_in() { echo "$(output_directory)/${1/#dev/debug}"; }

cmd_bindings() { need_basics; need_rust; cargo run --quiet -p mks-bindgen; }

cmd_plugins() {
  need_toolchain
  build_mks dev
  # Lists the components that the binary embeds. If several builds exist, only the latest file of each name is listed.
  find "$(built_in dev)"/build/mks-builtin/*/out -name '*.wasm' -printf '%T@ %8s bytes  %p\n' | sort -rn |
    awk -F/ '!seen[$NF]++ { sub(/^[^ ]+ /, ""); print }'
}
