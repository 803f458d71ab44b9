#!/usr/bin/env bash
# The commands of ./dev for earlier releases: their fixtures, their binaries, and upgrades from them. A release is a
# directory in tests/released, named after its commit or tag. ./dev sources this file.
# shellcheck disable=SC2034,SC2154

check_revision() {
  git rev-parse --quiet --verify "$1^{commit}" >/dev/null ||
    die "there is no commit or tag '$1' in this clone. A shallow clone needs: git fetch --unshallow"
}

# Prints the releases, the oldest first.
releases() {
  local directory
  for directory in tests/released/*/; do
    directory=$(basename "$directory")
    check_revision "$directory"
    echo "$(git rev-list --count "$directory") $directory"
  done | sort -n | cut -d' ' -f2
}

# Sets `release` to $1, or to the last release.
choose_release() {
  release=${1:-$(releases | tail -n 1)}
  [ -d "tests/released/$release" ] || die "there is no release '$release'; there are: $(releases | paste -sd' ')"
  check_revision "$release"
}

# Prints the path of the cached binary of the release $1 in the profile $2. $3 names another program than mks.
cached_binary() { echo "$CARGO_TARGET_DIR/released/$1/${3:-mks}-$2"; }

# Builds the binary that `cached_binary` names for the same arguments, unless it exists. Other build output is deleted.
build_release() {
  local binary work program=${3:-mks} crate=host/cli
  binary=$(cached_binary "$@") work="$CARGO_TARGET_DIR/released/$1/work"
  [ ! -x "$binary" ] || return 0
  need_toolchain
  step "building $program of the release $1 ($2); this is needed once"
  [ "$program" = mks ] || crate=operator
  mkdir -p "$work/source"
  git archive "$1" | tar -x -C "$work/source"
  (cd "$work/source/$crate" && CARGO_TARGET_DIR="$work/target" bounded "$build_timeout" cargo build --locked --profile "$2") ||
    die "the build of $1 failed; see above"
  mv "$(CARGO_TARGET_DIR="$work/target" built_in "$2")/$program" "$binary"
  rm -rf "$work"
}

cmd_released_binary() {
  local release argument revision='' profile=dev
  for argument; do
    case $argument in
      --release) profile=release ;;
      -*) die "released-binary has no option $argument; see ./dev help" ;;
      *) revision=$argument ;;
    esac
  done
  choose_release "$revision"
  build_release "$release" "$profile"
  cached_binary "$release" "$profile"
}

build_release_tests() {
  need_toolchain; need_nextest
  open_report
  build_workspace_tests --test released --test cluster
}

# Runs the ignored tests whose names match the pattern $2, as the step $1 of the report.
run_ignored() {
  local logs="$report/$1" begin=$SECONDS test_options=(--ignored)
  step "$1"
  mkdir -p "$logs"
  has_tests workspace "test(/$2/)" || die "no test matches $2"
  run_tests "$logs/rust" workspace "test(/$2/)"
  record_time "$1" "$begin"
}

cmd_keep_release() {
  local place="$root/tests/released/${1:-}"
  [[ $# -eq 1 && $1 != -* ]] || die "keep-release takes the commit or tag of the release; see ./dev help"
  check_revision "$1"
  [ -n "${MKS_BIN:-}" ] || git diff --quiet "$1" -- Cargo.toml Cargo.lock clients guest-sdk host plugins proto ||
    die "this is not the code of $1; check that out, or name its binary in MKS_BIN"
  need_programs xz:xz-utils clang wasm-ld:lld
  need_rocksdb
  need_python
  install_python_client "$python_client_venv"
  install_typescript_client
  build_release_tests
  mkdir -p "$place"
  MKS_SURFACE_OUT="$place/surface" run_ignored surface '^released::write_the_surface$'
  "$python_client_venv/bin/python" -B clients/python/tests/test_released.py >"$place/surface/python.txt"
  node "$typescript_project/tests/surface.js" >"$place/surface/typescript.txt"
  MKS_DATA_OUT="$place/data" run_ignored data '^released::[a-z:]+::close_'
  MKS_WIRE_OUT="$place/wire.txt" run_ignored wire '^released::record::'
  MKS_ANSWERS_OUT="$place" run_ignored answers '^released::shapes::write_'
  summarize
  install -D "${MKS_BIN:-$(built_in dev)/mks}" "$(cached_binary "$1" dev)"
  note "the fixtures are in tests/released/$1; commit them"
}

cmd_test_upgrade() {
  local release
  [ $# -eq 0 ] || die "test-upgrade takes no argument; see ./dev help"
  choose_release ''
  need_lane_tools cluster
  build_release_tests
  [ -n "${MKS_OLD_BIN:-}" ] || build_release "$release" dev
  MKS_OLD_BIN=${MKS_OLD_BIN:-$(cached_binary "$release" dev)} run_ignored "from-$release" '::a_cluster_of_a_release_is_upgraded'
  summarize
}
