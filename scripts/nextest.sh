#!/usr/bin/env bash
# Builds the tests in Rust, and runs them with cargo-nextest. ./dev sources this file.
# shellcheck disable=SC2154

# The path of cargo-nextest. Empty if the machine has none.
nextest=''
# Options for the tests, such as --ignored.
test_options=()
# The share of the selected tests that runs, such as 2/4. Empty for all of them.
test_share=''
# A command prefix for running tests. Empty by default.
test_wrapper=()
# Becomes need_rocksdb if the user asks for RocksDB.
choose_rocksdb=want_rocksdb

# Property tests draw the same cases in every run, unless the user names another seed.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
# The cluster tests of one run share the plugins that they build.
export DEV_TEST_RUN="$$ $EPOCHSECONDS"

nextest_version() { sed -n 's/^nextest-version = "\(.*\)"/\1/p' .config/nextest.toml; }

# Sets `nextest` to the machine's own if that is new enough, or else to conda-forge's. Fails if there is none.
find_nextest() {
  local program prefix
  for program in "$(command -v cargo-nextest)" "$tools/bin/cargo-nextest"; do
    at_least "$(nextest_version)" "$("$program" --version 2>/dev/null | awk 'NR == 1 { print $2 }')" || continue
    nextest=$program
    return 0
  done
  prefix=$(conda_package cargo-nextest "$(nextest_version)") && nextest="$prefix/bin/cargo-nextest"
}

need_nextest() {
  find_nextest || nextest=$(compiled_tool cargo-nextest "$(nextest_version)") || die "cargo-nextest was not built; see above"
}

# Builds the targets that the arguments select, in all packages but the operator.
build_workspace_tests() {
  has_rocksdb || "$choose_rocksdb"
  has_rocksdb || note "this build leaves RocksDB out. $(rocksdb_advice)"
  build_tests workspace "${dev_packages[@]}" "${rocksdb_flags[@]}" "$@"
}

# Builds the tests that the other arguments select, and lists their binaries under the name $1. With that list, no lane
# has to ask cargo again.
build_tests() {
  step "building the tests"
  if [ -z "$nextest" ]; then
    bounded "$build_timeout" cargo test --locked --no-run "${@:2}" || die "the build failed; see above"
    return
  fi
  cargo metadata --locked --no-deps --format-version 1 >"$report/packages.json"
  bounded "$build_timeout" "$nextest" nextest list --locked --list-type binaries-only --message-format json "${@:2}" \
    >"$report/$1.json" || die "the build failed; see above"
}

# How many tests run at once. Most wait for timers or disks, but beyond a dozen clusters the disk is the limit.
test_threads() {
  local cores
  cores=$(nproc)
  echo "${RUST_TEST_THREADS:-$((cores < 4 ? 3 * cores : 12))}"
}

# Runs a test command in the directory $1, where it finds the binary under test, RocksDB and the tools of the lanes.
in_test_environment() {
  local libraries="${ROCKSDB_LIB_DIR:-}:${LD_LIBRARY_PATH:-}"
  libraries=${libraries#:}
  bounded "$test_timeout" env --chdir "$1" MKS_BIN="$(realpath "${MKS_BIN:-$(built_in dev)/mks}" 2>/dev/null)" \
    LD_LIBRARY_PATH="${libraries%:}" PATH="$tools/usr/bin:$tools/usr/sbin:$PATH:/usr/sbin" \
    "${test_wrapper[@]}" "${@:2}" </dev/null
}

# Runs the command $2 of nextest on the binaries that were built under the name $1.
nextest_on() {
  in_test_environment . "$nextest" nextest "$2" --cargo-metadata "$report/packages.json" \
    --binaries-metadata "$report/$1.json" --color never --user-config-file none "${@:3}"
}

# Whether the filterset $2 selects a test of the binaries $1.
has_tests() {
  local names
  names=$(nextest_on "$1" list --run-ignored all --message-format oneline --filterset "$2") ||
    die "nextest can't list the tests; see above"
  [ -n "$names" ]
}

# Rewrites nextest's results to the lines that Rust's test binaries print, which the report reads.
as_test_results() {
  local status='^ *([A-Z][A-Z0-9 +-]*[A-Z0-9]) \[ *([0-9.]+s)\] (\([^)]*\) )?([^ ]+) +(.*)'
  sed -Eu -e 's/^test /    &/' -e '/^ *Summary \[/,$ {
      /^ *Summary /! b
      s/.* ([0-9/]+) tests? run: (.*), [0-9]+ skipped.*/test result: \2\nfailures:/; b
    }' \
    -e "/^ *(PASS|LEAK|SLOW \+ LEAK) \[/ s/$status/test \4 \5 ... ok <\2>/" -e "s/$status/test \4 \5 ... FAILED (\1) <\2>/" \
    -e 's/^ *SLOW \[> *([0-9]+)[.0-9]*s\] (\([^)]*\) )?(.*)/test \3 has been running for \1 s/'
}

# The output of passed tests is kept too, because it says which of them were skipped.
run_nextest() {
  local option own_options=() passed_on=()
  for option in "${test_options[@]}"; do
    # Early versions of nextest refuse this option behind `--`.
    if [[ $option == --no*capture ]]; then own_options=(--no-capture); else passed_on+=("$option"); fi
  done
  [ -z "$test_share" ] || own_options+=(--partition "count:$test_share")
  nextest_on "$1" run --filterset "$2" --test-threads "$(test_threads)" --retries 0 --no-tests pass --show-progress none \
    --status-level pass --final-status-level fail --success-output immediate --failure-output immediate-final \
    "${own_options[@]}" -- "${passed_on[@]}" 2>&1 | as_test_results
}

# Runs the tests of the binaries $2 that the filterset $3 selects. $1 is the path of the log, without an extension.
run_tests() { logged "$1" "$(basename "$(dirname "$1")")" run_nextest "$2" "$3"; }
