#!/usr/bin/env bash
# `./dev test`: the lanes, the tools that each needs, and the order in which they run. ./dev sources this file.
# shellcheck disable=SC2034,SC2154

# A test's full name is its binary and its path in that binary, such as `tests/cluster:cluster kills::a_claim`. Each
# lane has a pattern for these names. The lane `product` has every test that no other lane has. The lane `python`
# has no pattern, because pytest runs its tests. The lane `clients` also has the tests of clients/typescript.
lanes=(product languages python clients deploy kubernetes bench deliberate-bugs fresh-seeds)
declare -A lane_pattern=(
  [languages]='^tests/cluster:cluster languages::'
  [clients]='^tests/cluster:cluster clients::'
  [deploy]='^tests/cluster:cluster deploy::'
  [kubernetes]='^operator:'
  [bench]='^tests/cluster:cluster bench::'
  [deliberate-bugs]='^tests/sim:sim every_deliberate_bug_is_caught$'
  [fresh-seeds]='^tests/sim:sim fresh_seeds_hold$'
)
# The tests in a module `real_time` limit how long something takes. They run one at a time, and only work at idle
# priority runs beside them.
real_time_tests='[ :]real_time::'
# The real-time tests of locks only wait for lifetimes to end. They share one turn.
lock_tests='::lock[a-z_]*::real_time::'
# The virtual environment in which the Python client is linted and tested.
python_client_venv="$CARGO_TARGET_DIR/python-client"

# Installs an S3 server, which tests find as `minio` on their PATH. Without micromamba, those tests are skipped.
need_s3_server() {
  local prefix
  prefix=$(conda_package minio-server 2025.01.20.14.49.07) || return 0
  mkdir -p "$tools/usr/bin"
  ln -sf "$prefix/bin/minio" "$tools/usr/bin/minio"
}

# Installs the packages that the manual names for clients in Go and Java. Without apt-get, their tests are skipped.
need_generated_client_packages() {
  have apt-get || return 0
  # shellcheck disable=SC2046
  need_packages $(sed -n 's/^\$ sudo apt-get install //p' docs/clients/{go,java}.md)
}

# Whether the lane `clients` tests a library from outside of this repository, and no other.
has_custom_driver() { [ -n "${MKS_CLIENT_DRIVER:-}" ]; }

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
      [ "$(id -u)" != 0 ] || need_programs ip:iproute2 nft:nftables
      find_go || true
      need_generated_client_packages
      need_python
      ;;
    python) need_python ;;
    clients) has_custom_driver || { need_python; need_programs npm; } ;;
    deploy)
      need_package_tools; need_podman; need_python
      need_programs ps:procps ip:iproute2 strace systemd-analyze:systemd chromium chromedriver:chromium-driver
      unpack_servers haproxy prometheus
      ;;
    kubernetes) [ "$(id -u)" != 0 ] || { need_package_tools; need_programs ip:iproute2 nft:nftables openssl; } ;;
    bench)
      unpack_servers etcd-server redis-tools
      # The package redis-server contains only this link and the service.
      [ ! -e "$tools/usr/bin/redis-check-rdb" ] || ln -sf redis-check-rdb "$tools/usr/bin/redis-server"
      ;;
  esac
}

# --- running ---------------------------------------------------------------------------------------------------------

# Filters the full names on stdin: prints those in the lane $1. With further arguments, a name must contain one of them.
select_tests() {
  local lane=$1 others
  shift
  others=$(IFS='|' && echo "${lane_pattern[*]}")
  if [ "$lane" = product ]; then grep -Ev "$others"; else grep -E "${lane_pattern[$lane]}"; fi |
    grep -F -f <(printf '%s\n' "$@") || true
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

# Runs pytest on the installed wheel. Logs go to the directory $1.
run_python_tests() {
  local selection test_wrapper=(env PYTHONDONTWRITEBYTECODE=1)
  local -A test_binary=([clients/python:pytest]="$python_client_venv/bin/pytest")
  selection=$(printf '%s or ' "${filters[@]}")
  # pytest exits with 5 if the filters select no test. They may be meant for another lane.
  # shellcheck disable=SC2016
  [ ${#filters[@]} -eq 0 ] || test_wrapper+=(sh -c '"$@" || [ $? = 5 ]' -)
  logged "$1/pytest" pytest in_test_binary clients/python:pytest --quiet --tb=short -k "${selection% or }" "${test_options[@]}"
}

# Runs the suite for all clients, and the tests of the TypeScript client. Logs go to the directory $1.
run_client_tests() {
  MKS_PYTHON_CLIENT="$python_client_venv/bin/python" run_tests "$1" "$1/selected"
  has_custom_driver || run_typescript_tests "$1"
}

# Runs the examples in doc comments, unless the user has chosen tests. Logs go to the directory $1.
run_doctests() {
  [ ${#filters[@]} -eq 0 ] || return 0
  logged "$1/doctests" doctests bounded "$test_timeout" "${at_idle_priority[@]}" \
    cargo test --locked --doc "${dev_packages[@]}" "${rocksdb_flags[@]}"
  has_rocksdb || echo "SKIPPED the store's tests on RocksDB: this build has none. $(rocksdb_advice)" >"$1/rocksdb.err"
}

is_chosen() { [[ " ${chosen[*]} " == *" $1 "* ]]; }

# Installs the tools of the chosen lanes, and builds their tests. Each lane's directory in the report gets the names of
# its tests: in the file `real-time` those that run alone, and in `selected` the others.
prepare_lanes() {
  local lane built names begin=$SECONDS
  for lane in "${chosen[@]}"; do need_lane_tools "$lane"; done
  build_workspace_tests
  ! is_chosen kubernetes || build_tests -p mks-operator
  if is_chosen clients && ! has_custom_driver; then
    install_python_client "$python_client_venv"
    install_typescript_client
  elif is_chosen python; then
    install_python_client "$python_client_venv"
  fi
  built=$(list_tests)
  for lane in "${chosen[@]}"; do
    rm -rf "${report:?}/$lane"
    mkdir -p "$report/$lane"
    [ "$lane" != python ] || continue
    names=$(select_tests "$lane" "${filters[@]}" <<<"$built")
    [ -n "$names" ] || [ ${#filters[@]} -gt 0 ] || die "the lane $lane has no test; correct its pattern in scripts/lanes.sh"
    grep -Ev "$real_time_tests" <<<"$names" >"$report/$lane/selected" || true
    grep -E "$real_time_tests" <<<"$names" >"$report/$lane/real-time" || true
  done
  record_time "tools and build" "$begin"
}

run_lane() {
  local lane=$1 logs="$report/$1" begin=$SECONDS test_options=("${test_options[@]}")
  step "lane $lane"
  [ "$lane" != fresh-seeds ] || test_options+=(--ignored)
  case $lane in
    product)
      { run_timed_tests "$logs" "$logs/selected"; run_real_time_tests product; } |
        run_timerless_tests "$logs" "$logs/selected" | run_doctests "$logs"
      ;;
    python) run_python_tests "$logs" ;;
    clients) run_client_tests "$logs" ;;
    kubernetes) run_kubernetes_tests "$logs" "$logs/selected" ;;
    *) run_tests "$logs" "$logs/selected" ;;
  esac
  record_time "$lane" "$begin"
}

# Runs those of the given lanes that are chosen, one after the other. A lane that breaks off counts as failed.
run_lanes() {
  local lane status
  for lane; do
    is_chosen "$lane" || continue
    # A subshell before || would ignore `set -e`.
    set +e
    (set -e; run_lane "$lane")
    status=$?
    set -e
    [ "$status" = 0 ] || logged "$report/$lane/lane" "the lane $lane" die "it broke off; see above"
  done
}

# Runs the real-time tests of those of the given lanes that are chosen.
run_real_time_tests() {
  local lane names begin
  for lane; do
    { is_chosen "$lane" && [ -s "$report/$lane/real-time" ]; } || continue
    step "the tests of the lane $lane that run alone"
    names=$(cat "$report/$lane/real-time") begin=$SECONDS
    mkdir "$report/$lane/alone" "$report/$lane/locks"
    RUST_TEST_THREADS=1 run_binaries "$report/$lane/alone" "$(grep -Ev "$lock_tests" <<<"$names")"
    RUST_TEST_THREADS=4 run_binaries "$report/$lane/locks" "$(grep -E "$lock_tests" <<<"$names")"
    record_time "$lane, real time" "$begin"
  done
}

# The lanes on the two sides of a pipe run at the same time.
run_chosen_lanes() {
  run_lanes product | run_lanes deliberate-bugs fresh-seeds
  # The simulator must have ended before containers start, because its idle priority counts only within one cgroup.
  run_lanes languages python clients deploy bench | run_lanes kubernetes
  run_real_time_tests languages deploy kubernetes bench
}

# --- commands --------------------------------------------------------------------------------------------------------

check_lane() { [[ " ${lanes[*]} " == *" $1 "* ]] || die "there is no lane '$1'; the lanes are: ${lanes[*]}"; }

cmd_test() {
  local asked=() chosen=() excepted=() filters=() lane
  while [ $# -gt 0 ]; do
    case $1 in
      --lane=* | --except=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
      --lane) check_lane "${2:-}"; asked+=("$2"); shift ;;
      --except) check_lane "${2:-}"; excepted+=("$2"); shift ;;
      --all) asked=("${lanes[@]}") choose_rocksdb=need_rocksdb ;;
      --rocksdb) choose_rocksdb=need_rocksdb ;;
      --no-skips) forbids_skips=yes ;;
      --) test_options=("${@:2}"); break ;;
      -h | --help) usage; return ;;
      -*) die "test has no option $1; see ./dev help. Options of the test binaries follow a --" ;;
      *) filters+=("$1") ;;
    esac
    shift
  done
  for lane in "${lanes[@]}"; do
    [[ " ${asked[*]:-product} " != *" $lane "* || " ${excepted[*]} " == *" $lane "* ]] || chosen+=("$lane")
  done
  [ ${#chosen[@]} -gt 0 ] || die "--except leaves no lane to run"
  open_report
  prepare_lanes
  run_chosen_lanes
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
