#!/usr/bin/env bash
# Builds the test binaries, and runs them side by side. ./dev sources this file.
# shellcheck disable=SC2154

# The path of each test binary, by the first half of a full name.
declare -A test_binary=()
# Options for the test binaries.
test_options=()
# A command prefix for running the test binaries. Empty by default.
test_wrapper=()
# Becomes need_rocksdb if the user asks for RocksDB.
choose_rocksdb=want_rocksdb

# Property tests draw the same cases in every run, unless the user names another seed.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

# The binary whose tests start clusters. They wait for timers much of the time.
cluster_tests='^tests/cluster:cluster '
# The binaries of the storage engines. They wait for disks and for compactions much of the time.
storage_tests='^host/store:'
# The binaries whose tests have no real timers. They can yield to everything else.
timerless_tests='^(guest-sdk|host/logic|plugins|proto|tests/arch|tests/sim)[:/]'
at_idle_priority=(chrt --idle 0)

# Builds the tests of all lanes but `kubernetes`, and the binary that cluster tests run.
build_workspace_tests() {
  need_toolchain
  has_rocksdb || "$choose_rocksdb"
  has_rocksdb || note "this build leaves RocksDB out. $(rocksdb_advice)"
  build_tests "${dev_packages[@]}" "${rocksdb_flags[@]}"
}

# Builds the binaries and tests that the arguments select, and adds them to `test_binary`.
build_tests() {
  local artifacts directory binary name
  step "building the tests"
  artifacts=$(bounded "$build_timeout" cargo build --locked --keep-going --bins --tests \
    --message-format=json-render-diagnostics "$@") || die "the build failed; see above"
  while IFS=$'\t' read -r directory binary; do
    name=${binary##*/}
    test_binary["${directory#"$root"/}:${name%-*}"]=$binary
  done < <(sed -En 's|.*"manifest_path":"([^"]*)/Cargo.toml".*"profile":\{[^}]*"test":true.*"executable":"([^"]*)".*|\1\t\2|p' \
    <<<"$artifacts")
}

# How many tests of the binary $1 run at once.
test_threads() {
  local cores
  cores=$(nproc)
  case $1 in
    # Beyond a dozen clusters, the disk is the limit.
    tests/cluster:cluster) echo "${RUST_TEST_THREADS:-$((cores < 4 ? 3 * cores : 12))}" ;;
    # These tests kill the operator and Kubernetes nodes, so they can't run in parallel.
    operator:cluster) echo 1 ;;
    *) echo "${RUST_TEST_THREADS:-$cores}" ;;
  esac
}

# Runs the test binary $1 in the directory of its crate, as cargo does.
#
# Cluster tests build plugins. They use the build directory of the built-in plugins, to reuse a standard library that
# was compiled from source. RUSTC_BOOTSTRAP lets the binary print the time of each test.
in_test_binary() {
  local libraries="${ROCKSDB_LIB_DIR:-}:${LD_LIBRARY_PATH:-}"
  libraries=${libraries#:}
  bounded "$test_timeout" env --chdir "${1%:*}" RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR="$CARGO_TARGET_DIR/guests" \
    MKS_BIN="$(realpath "${MKS_BIN:-$(built_in dev)/mks}" 2>/dev/null)" LD_LIBRARY_PATH="${libraries%:}" \
    PATH="$tools/usr/bin:$tools/usr/sbin:$PATH:/usr/sbin" RUST_TEST_THREADS="$(test_threads "$1")" \
    "${test_wrapper[@]}" "${test_binary[$1]}" "${@:2}" </dev/null
}

# Prints the full names of all tests that were built.
list_tests() {
  local binary
  for binary in "${!test_binary[@]}"; do
    in_test_binary "$binary" --list | sed -n "s|^\(.*\): test\$|$binary \1|p" || die "$binary can't list its tests"
  done | sort
}

# Runs a test command, and keeps its output as $1.out and $1.err. A crash or a time limit leaves the file $1.failed.
logged() {
  local log=$1 label=$2
  shift 2
  "$@" 2>"$log.err" | tee "$log.out" | show_progress "$label" >&2 || echo "$label" >"$log.failed"
}

# Runs the tests whose full names are the lines of $2, one binary after the other. Logs go to the directory $1.
run_binaries() {
  local binary names
  for binary in $(cut -d' ' -f1 <<<"$2" | uniq); do
    mapfile -t names < <(awk -v binary="$binary" '$1 == binary { print $2 }' <<<"$2")
    logged "$1/${binary//\//-}" "$binary" \
      in_test_binary "$binary" -Z unstable-options --report-time "${test_options[@]}" --exact "${names[@]}"
    # A test that exits the process leaves no result, and the exit code may be 0.
    grep -q '^test result: ' "$1/${binary//\//-}.out" || echo "$binary" >"$1/${binary//\//-}.failed"
  done
}

# Runs a function whose tests get only the CPU time that others leave.
yielding() {
  local test_wrapper=("${test_wrapper[@]}" "${at_idle_priority[@]}")
  "$@"
}

# Runs the tests in the file $2 that have timers, in three queues at once. Logs go to the directory $1.
#
# The pipes carry no data. Unlike background jobs, the commands of a pipeline receive Ctrl-C.
run_timed_tests() {
  run_binaries "$1" "$(grep -E "$cluster_tests" "$2")" |
    run_binaries "$1" "$(grep -E "$storage_tests" "$2")" |
    run_binaries "$1" "$(grep -Ev "$cluster_tests|$storage_tests|$timerless_tests" "$2")"
}

# Runs the tests in the file $2 that have no timers. Logs go to the directory $1.
run_timerless_tests() { yielding run_binaries "$1" "$(grep -E "$timerless_tests" "$2")"; }

# Runs the tests whose full names are in the file $2. Logs go to the directory $1.
run_tests() { run_timed_tests "$@" | run_timerless_tests "$@"; }
