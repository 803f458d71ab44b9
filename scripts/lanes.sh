#!/usr/bin/env bash
# `./dev test`: the lanes, the tools that each needs, and how their tests run. ./dev sources this file.
# shellcheck disable=SC2154

# A test's full name is its binary and its path in that binary, such as `tests/cluster:cluster kills::a_claim`. Each
# lane has a pattern for these names. The lane `product` has every test that no other lane has. The lane `python`
# has no pattern, because pytest runs its tests.
lanes=(product languages python deploy kubernetes bench deliberate-bugs fresh-seeds)
declare -A lane_pattern=(
  [languages]='^tests/cluster:cluster languages::'
  [deploy]='^tests/cluster:cluster deploy::'
  [kubernetes]='^operator:'
  [bench]='^tests/cluster:cluster bench::'
  [deliberate-bugs]='^tests/sim:sim every_deliberate_bug_is_caught$'
  [fresh-seeds]='^tests/sim:sim fresh_seeds_hold$'
)

# Installs an S3 server, which tests find as `minio` on their PATH. Without micromamba, those tests are skipped.
need_s3_server() {
  local prefix
  prefix=$(conda_package minio-server 2025.01.20.14.49.07) || return 0
  mkdir -p "$tools/usr/bin"
  ln -sf "$prefix/bin/minio" "$tools/usr/bin/minio"
}

# Installs the tools of the lane $1.
need_lane_tools() {
  case $1 in
    product)
      need_programs xz:xz-utils script:bsdutils
      # For tests of power cuts and network partitions. Without these tools, those tests are skipped.
      ! can_install || need_programs fusermount3:fuse3
      [ "$(id -u)" != 0 ] || need_programs ip:iproute2 nft:nftables
      need_s3_server
      ;;
    languages)
      need_programs clang wasm-ld:lld npm
      need_python
      ;;
    python) need_python ;;
    deploy)
      need_package_tools; need_podman; need_python
      need_programs ps:procps ip:iproute2 strace systemd-analyze:systemd chromium chromedriver:chromium-driver
      unpack_servers haproxy prometheus
      ;;
    kubernetes) [ "$(id -u)" != 0 ] || { need_package_tools; need_programs ip:iproute2 nft:nftables openssl; need_s3_server; } ;;
    bench)
      unpack_servers etcd-server redis-tools
      # The package redis-server contains only this link and the service.
      [ ! -e "$tools/usr/bin/redis-check-rdb" ] || ln -sf redis-check-rdb "$tools/usr/bin/redis-server"
      ;;
  esac
}

# --- building and running --------------------------------------------------------------------------------------------

# The path of each test binary, by the first half of a full name.
declare -A test_binary=()
# Options for the test binaries.
test_options=()
# Becomes need_rocksdb if the user asks for RocksDB.
choose_rocksdb=want_rocksdb
# The virtual environment in which the Python client is linted and tested.
python_client_venv="$CARGO_TARGET_DIR/python-client"
# A command prefix for running the test binaries. Empty by default.
test_wrapper=()

# Builds the tests of all lanes but `kubernetes`. The same cargo call builds the binary that cluster tests run, so both
# share every dependency. A more optimised simulator would take longer to build than it saves.
build_workspace_tests() {
  need_toolchain
  has_rocksdb || "$choose_rocksdb"
  has_rocksdb || note "this build leaves RocksDB out. $(rocksdb_advice)"
  build_tests --workspace --exclude mks-operator "${rocksdb_flags[@]}"
}

# Builds the binaries and tests that the arguments select, and fills `test_binary`.
build_tests() {
  local artifacts directory binary name
  step "building the tests"
  artifacts=$(bounded "$build_timeout" cargo build --locked --keep-going --bins --tests \
    --message-format=json-render-diagnostics "$@") || die "the build failed; see above"
  test_binary=()
  while IFS=$'\t' read -r directory binary; do
    name=${binary##*/}
    test_binary["${directory#"$root"/}:${name%-*}"]=$binary
  done < <(sed -En 's|.*"manifest_path":"([^"]*)/Cargo.toml".*"profile":\{[^}]*"test":true.*"executable":"([^"]*)".*|\1\t\2|p' \
    <<<"$artifacts")
}

# How many tests of the binary $1 run at once. Tests of whole nodes wait for timers much of the time.
test_threads() {
  case $1 in
    tests/cluster:cluster | host/node:node) echo "${RUST_TEST_THREADS:-3}" ;;
    # These tests kill the operator and Kubernetes nodes, so they can't run in parallel.
    operator:cluster) echo 1 ;;
    *) echo "${RUST_TEST_THREADS:-$(nproc)}" ;;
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
    "${test_wrapper[@]}" "${test_binary[$1]}" "${@:2}"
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
  "$@" 2>"$log.err" | tee "$log.out" | show_progress "$label" || echo "$label" >"$log.failed"
}

# Runs the tests whose full names are in the file $2, one binary after the other. Logs go to the directory $1.
run_tests() {
  local binary names
  for binary in $(cut -d' ' -f1 "$2" | uniq); do
    mapfile -t names < <(awk -v binary="$binary" '$1 == binary { print $2 }' "$2")
    logged "$1/${binary//\//-}" "$binary" \
      in_test_binary "$binary" -Z unstable-options --report-time "${test_options[@]}" --exact "${names[@]}"
  done
}

# Filters the full names on stdin: prints those in the lane $1. With further arguments, a name must contain one of them.
select_tests() {
  local lane=$1 others
  shift
  others=$(IFS='|' && echo "${lane_pattern[*]}")
  if [ "$lane" = product ]; then grep -Ev "$others"; else grep -E "${lane_pattern[$lane]}"; fi |
    grep -F -f <(printf '%s\n' "$@") || true
}

# Runs the tests of the lane $2 that cargo has built. Logs go to the directory $1. Further arguments are filters.
run_rust_tests() {
  local logs=$1 lane=$2
  shift 2
  list_tests >"$logs/built"
  select_tests "$lane" "$@" <"$logs/built" >"$logs/selected"
  [ -s "$logs/selected" ] || [ $# -gt 0 ] || die "the lane $lane has no test; correct its pattern in scripts/lanes.sh"
  if [ "$lane" = kubernetes ]; then run_kubernetes_tests "$logs" "$logs/selected"; else run_tests "$logs" "$logs/selected"; fi
}

# Builds the wheel of clients/python, and installs it with the tools of its tests into the virtual environment $1.
install_python_client() {
  local requirements=clients/python/requirements-dev.txt pip=("$1/bin/pip" --quiet --disable-pip-version-check)
  step "building and installing the Python client"
  if ! cmp -s "$requirements" "$1/installed.txt"; then
    python3 -m venv --clear "$1"
    bounded "$packages_timeout" "${pip[@]}" install --requirement "$requirements" || die "pip failed; see above"
    cp "$requirements" "$1/installed.txt"
  fi
  rm -rf "$1/wheel"
  "${pip[@]}" wheel --no-deps --no-build-isolation --wheel-dir "$1/wheel" ./clients/python || die "the wheel was not built; see above"
  "${pip[@]}" install --no-deps --force-reinstall "$1"/wheel/*.whl
}

# Runs pytest on the installed wheel. Logs go to the directory $1. Further arguments are filters.
run_python_tests() {
  local logs=$1 filters=("${@:2}") selection test_wrapper=(env PYTHONDONTWRITEBYTECODE=1)
  local -A test_binary=([clients/python:pytest]="$python_client_venv/bin/pytest")
  selection=$(printf '%s or ' "${filters[@]}")
  # pytest exits with 5 if the filters select no test. They may be meant for another lane.
  # shellcheck disable=SC2016
  [ $# -eq 1 ] || test_wrapper+=(sh -c '"$@" || [ $? = 5 ]' -)
  logged "$logs/pytest" pytest in_test_binary clients/python:pytest --quiet --tb=short -k "${selection% or }" "${test_options[@]}"
}

# Runs the lane $1. Further arguments are filters.
run_lane() {
  local lane=$1 logs="$report/$1" begin=$SECONDS built test_options=("${test_options[@]}") test_wrapper=()
  shift
  step "lane $lane"
  need_lane_tools "$lane"
  build_workspace_tests
  [ "$lane" != kubernetes ] || build_tests -p mks-operator
  [ "$lane" != fresh-seeds ] || test_options+=(--ignored)
  # The simulator has no real timers, so it can yield to everything else.
  [[ $lane != deliberate-bugs && $lane != fresh-seeds ]] || test_wrapper=(chrt --idle 0)
  [ "$lane" != python ] || install_python_client "$python_client_venv"
  built=$SECONDS
  rm -rf "$logs"
  mkdir -p "$logs"
  if [ "$lane" = python ]; then run_python_tests "$logs" "$@"; else run_rust_tests "$logs" "$lane" "$@"; fi
  if [ "$lane" = product ] && [ $# -eq 0 ]; then
    logged "$logs/doctests" doctests bounded "$test_timeout" cargo test --locked --workspace --exclude mks-operator --doc "${rocksdb_flags[@]}"
    has_rocksdb || echo "SKIPPED the store's tests on RocksDB: this build has none. $(rocksdb_advice)" >"$logs/rocksdb.err"
  fi
  record_time "$lane" $((built - begin)) $((SECONDS - built))
}

# --- commands --------------------------------------------------------------------------------------------------------

check_lane() { [[ " ${lanes[*]} " == *" $1 "* ]] || die "there is no lane '$1'; the lanes are: ${lanes[*]}"; }

cmd_test() {
  local chosen=() excepted=() filters=() lane
  while [ $# -gt 0 ]; do
    case $1 in
      --lane=* | --except=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
      --lane) check_lane "${2:-}"; chosen+=("$2"); shift ;;
      --except) check_lane "${2:-}"; excepted+=("$2"); shift ;;
      --all) chosen=("${lanes[@]}") choose_rocksdb=need_rocksdb ;;
      --rocksdb) choose_rocksdb=need_rocksdb ;;
      --) test_options=("${@:2}"); break ;;
      -h | --help) usage; return ;;
      -*) die "test has no option $1; see ./dev help. Options of the test binaries follow a --" ;;
      *) filters+=("$1") ;;
    esac
    shift
  done
  open_report
  for lane in "${chosen[@]:-product}"; do
    [[ " ${excepted[*]} " == *" $lane "* ]] || run_lane "$lane" "${filters[@]}"
  done
  summarize
}

cmd_fresh() { cmd_test --lane fresh-seeds; }

# Runs the tests that need no wasmtime, tonic or RocksDB, with a tenth of the simulator's fixed seeds.
cmd_quick() {
  need_basics; need_rust
  SIM_FIXED_SEEDS=${SIM_FIXED_SEEDS:-50} bounded "$test_timeout" \
    cargo test --quiet --tests -p mks-logic -p mks-tests-sim -p mks-tests-arch -- --skip every_deliberate_bug_is_caught "$@"
}

cmd_rtest() {
  local marker="$state/rtest.stamp"
  mkdir -p "$state"
  while true; do
    touch "$marker"
    "$root/dev" test "$@" || true
    note "waiting for a change (stop with Ctrl-C)"
    until [ -n "$(find Cargo.toml proto host guest-sdk plugins tests clients examples -type f -newer "$marker" -print -quit)" ]; do sleep 1; done
  done
}

# Installs the tools of all lanes and linters, for example as root for another user.
cmd_deps() {
  local lane
  need_toolchain; need_lint_tools; enable_rocksdb
  for lane in "${lanes[@]}"; do need_lane_tools "$lane"; done
  note "everything that builds and tests need is installed"
}
