#!/usr/bin/env bash
# `./dev test`: the lanes, the tools that each needs, and the order in which they run. ./dev sources this file.
# shellcheck disable=SC2034,SC2154

lanes=(product integration cluster simulation deliberate-bugs fresh-seeds languages python clients kubernetes deploy bench)
# The lanes in which a filter searches, unless the user names one.
searched_lanes=(product integration cluster simulation)
# The lanes of which --share runs only a part.
long_lanes=(cluster simulation languages kubernetes deploy bench)
declare -A lane_topic=(
  [product]='unit tests, released fixtures, a short simulation, and one cluster test for each feature'
  [integration]='the other tests of crates: storage engines, the sandbox, the APIs, fuzz targets'
  [cluster]='the other tests with real processes'
  [simulation]='the fixed seeds and the regression seeds of the simulator'
  [deliberate-bugs]='the simulator catches each deliberate bug'
  [fresh-seeds]='seeds of the simulator that change with its sources'
  [languages]='plugins and generated clients in other languages'
  [python]='the Python client'
  [clients]='one suite for all client libraries; the TypeScript client'
  [kubernetes]='the operator'
  [deploy]='the dashboard, packages, containers, alerts'
  [bench]='mks bench, also against etcd and Redis'
)
# What the lane `product` builds and runs, beside the unit tests.
product_targets=(--lib --test arch --test released --test sim --test cluster)
short_simulation=a_few_seeds_of_each_kind_hold
chosen_cluster_tests=tests/cluster/default-lane.txt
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

# Installs what tests in network namespaces need. Only root can run those.
need_namespace_tools() { [ "$(id -u)" != 0 ] || need_programs ip:iproute2 nft:nftables; }

# Whether the lane `clients` tests a library from outside of this repository, and no other.
has_custom_driver() { [ -n "${MKS_CLIENT_DRIVER:-}" ]; }

# Installs the tools of the lane $1.
need_lane_tools() {
  case $1 in
    product) need_programs xz:xz-utils script:bsdutils; need_s3_server; need_namespace_tools ;;
    # Without FUSE, the tests of power cuts are skipped.
    integration | cluster) need_lane_tools product; ! can_install || need_programs fusermount3:fuse3 ;;
    languages)
      need_programs clang wasm-ld:lld; need_node
      need_namespace_tools
      find_go || true
      need_generated_client_packages
      need_python
      ;;
    python) need_python ;;
    clients) has_custom_driver || { need_python; need_node; } ;;
    deploy)
      need_package_tools; need_podman; need_python
      need_programs ps:procps ip:iproute2 strace systemd-analyze:systemd chromium chromedriver:chromium-driver
      need_programs certutil:libnss3-tools openssl
      unpack_servers haproxy prometheus
      ;;
    kubernetes) [ "$(id -u)" != 0 ] || { need_package_tools; need_namespace_tools; need_programs openssl; } ;;
    bench)
      unpack_servers etcd-server redis-tools
      # The package redis-server contains only this link and the service.
      [ ! -e "$tools/usr/bin/redis-check-rdb" ] || ln -sf redis-check-rdb "$tools/usr/bin/redis-server"
      ;;
  esac
}

# --- running ---------------------------------------------------------------------------------------------------------

# Prints a regular expression for the names of the cluster tests in the lane `product`.
product_cluster_tests() { echo "^(released::.*|$(grep -oP '^[^#].* \| \K\w+::\S+' "$chosen_cluster_tests" | paste -sd'|'))\$"; }

# Prints the tests of the lane $1, as a filterset of nextest. Each test in Rust is in exactly one lane. A new one is in
# `product` only if it is a unit test, or checks the repository or a release.
tests_of() {
  local cluster='binary_id(mks-tests-cluster::cluster)' sim='binary_id(mks-tests-sim::sim)'
  case $1 in
    product)
      echo "(all() - kind(test) - kind(bin) - package(mks-operator)) | binary(arch) | binary(released)" \
        "| ($sim & test(=$short_simulation)) | ($cluster & test(/$(product_cluster_tests)/))"
      ;;
    integration) echo "all() - $cluster - $sim $(without product kubernetes)" ;;
    cluster) echo "$cluster $(without product languages clients deploy bench)" ;;
    simulation) echo "$sim $(without product deliberate-bugs fresh-seeds)" ;;
    deliberate-bugs) echo "$sim & test(=every_deliberate_bug_is_caught)" ;;
    fresh-seeds) echo "$sim & test(=fresh_seeds_hold)" ;;
    languages | clients | deploy | bench) echo "$cluster & test(/^$1::/)" ;;
    kubernetes) echo 'package(mks-operator)' ;;
  esac
}

without() { local lane; for lane; do printf -- '- (%s) ' "$(tests_of "$lane")"; done; }

# Prints a filterset for the user's filters: the name of a test or of its crate must contain one of them.
filtered_tests() {
  local filter escaped set='none()'
  for filter in "${filters[@]}"; do
    escaped=$(sed -E 's|[\\/,)]|\\&|g' <<<"$filter")
    set+=" | test(~$escaped)"
    # nextest refuses a name that no package has.
    ! grep -oP '^name = "\Kmks[^"]*' Cargo.lock | grep -F -- "${filter//_/-}" >/dev/null || set+=" | package(~${escaped//_/-})"
  done
  if [ ${#filters[@]} -eq 0 ]; then echo 'all()'; else echo "$set"; fi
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
  # An optimised build takes minutes longer.
  PATH="$1/bin:$PATH" MATURIN_PEP517_ARGS='--locked --profile dev' bounded "$build_timeout" "${pip[@]}" wheel \
    --no-deps --no-build-isolation --wheel-dir "$1/wheel" ./clients/python || die "the wheel was not built; see above"
  "${pip[@]}" install --no-deps --force-reinstall "$1"/wheel/*.whl
}

# Runs pytest on the installed wheel. Logs go to the directory $1.
run_python_tests() {
  local selection test_wrapper=(env PYTHONDONTWRITEBYTECODE=1)
  selection=$(printf '%s or ' "${filters[@]}")
  # pytest exits with 5 if the filters select no test. They may be meant for another lane.
  # shellcheck disable=SC2016
  [ ${#filters[@]} -eq 0 ] || test_wrapper+=(sh -c '"$@" || [ $? = 5 ]' -)
  logged "$1/pytest" pytest in_test_environment clients/python "$python_client_venv/bin/pytest" \
    --quiet --tb=short -k "${selection% or }" "${test_options[@]}"
}

# Runs the suite for all clients, which the filterset $2 selects, and the tests of the TypeScript client. Logs go to $1.
run_client_tests() {
  MKS_PYTHON_CLIENT="$python_client_venv/bin/python" run_tests "$1/rust" workspace "$2"
  has_custom_driver || run_typescript_tests "$1"
}

# Whether the user has given neither filters nor options, which can leave tests out.
runs_whole_lanes() { [ -z "${filters[*]}${asked_options[*]}" ]; }

# Runs the examples in doc comments, unless the user has chosen tests. Logs go to the directory $1.
run_doctests() {
  runs_whole_lanes || return 0
  logged "$1/doctests" doctests in_test_environment . chrt --idle 0 \
    cargo test --locked --doc "${dev_packages[@]}" "${rocksdb_flags[@]}"
  has_rocksdb || echo "SKIPPED the store's tests on RocksDB: this build has none. $(rocksdb_advice)" >"$1/rocksdb.err"
}

is_chosen() { [[ " ${chosen[*]} " == *" $1 "* ]]; }

# Runs the lane `product` on a machine without nextest. Logs go to the directory $1.
run_product_with_cargo() {
  local others cargo_test=(cargo test --locked --no-fail-fast "${dev_packages[@]}" "${rocksdb_flags[@]}")
  mapfile -t others < <(in_test_environment . "${cargo_test[@]}" --quiet --test cluster --test sim -- --list |
    sed -n 's/: test$//p' | grep -Ev "$(product_cluster_tests)|^$short_simulation\$")
  # The outer time limit kills only cargo, so each test binary gets its own.
  cargo_test+=(--config "target.'cfg(all())'.runner = ['timeout', '--foreground', '$test_timeout']")
  cargo_test+=("${product_targets[@]}" -- "${others[@]/#/--skip=}")
  logged "$1/rust" product in_test_environment . "${cargo_test[@]}" --skip real_time:: --test-threads "$(test_threads)"
  logged "$1/real-time" product in_test_environment . "${cargo_test[@]}" real_time:: --test-threads 1
}

# Whether the filters can select only tests of the logic, because no other source has the end of a filter in it.
selects_only_logic() {
  [ ${#filters[@]} -gt 0 ] &&
    ! grep -rqF -f <(printf '%s\n' "${filters[@]##*::}") --include='*.rs' --exclude-dir=logic guest-sdk host plugins proto tests
}

# Installs the tools of the chosen lanes, and builds their tests.
prepare_lanes() {
  local lane begin=$SECONDS
  need_toolchain
  # Cargo creates this folder of the tests only when it compiles one.
  mkdir -p "$(output_directory)/tmp"
  for lane in "${chosen[@]}"; do need_lane_tools "$lane"; done
  if [[ ${chosen[*]} == product ]] && runs_whole_lanes; then
    find_nextest || note "there is no cargo-nextest $(nextest_version) or later, so cargo test runs the tests"
  else
    need_nextest
  fi
  if [[ ${chosen[*]} == product ]] && selects_only_logic; then
    build_tests workspace -p mks-logic --lib
  elif is_chosen integration; then
    build_workspace_tests --tests
  elif is_chosen product; then
    build_workspace_tests "${product_targets[@]}"
  else
    # The test `released` makes cargo build mks, which is in the same package.
    build_workspace_tests --test released --test sim --test cluster
  fi
  ! is_chosen kubernetes || build_tests operator -p mks-operator
  if is_chosen clients && ! has_custom_driver; then
    install_python_client "$python_client_venv"
    install_typescript_client
  elif is_chosen python; then
    install_python_client "$python_client_venv"
  fi
  record_time "tools and build" "$begin"
}

run_lane() {
  local lane=$1 logs="$report/$1" begin=$SECONDS test_options=("${asked_options[@]}") selected test_share=''
  [[ " ${long_lanes[*]} " != *" $lane "* ]] || test_share=$asked_share
  step "lane $lane${test_share:+, share $test_share}"
  rm -rf "$logs"
  mkdir -p "$logs"
  selected="($(tests_of "$lane")) & ($(filtered_tests))"
  [[ $lane != fresh-seeds || ${test_options[*]} == *ignored* ]] || test_options+=(--ignored)
  case $lane in
    product)
      if [ -n "$nextest" ]; then run_tests "$logs/rust" workspace "$selected"; else run_product_with_cargo "$logs"; fi |
        run_doctests "$logs"
      ;;
    python) run_python_tests "$logs" ;;
    clients) run_client_tests "$logs" "$selected" ;;
    kubernetes) run_kubernetes_tests "$logs" "$selected" ;;
    *) run_tests "$logs/rust" workspace "$selected" ;;
  esac
  ! runs_whole_lanes || [ -n "$test_share" ] || grep -qs '^test .* \.\.\. ' "$logs"/{rust,pytest}.out ||
    die "the lane $lane has run no test; see $logs"
  record_time "$lane${test_share:+ $test_share}" "$begin"
}

# Runs those of the given lanes that are chosen, one after the other. A lane that breaks off counts as failed.
run_lanes() {
  local lane status
  # nextest ends normally after Ctrl-C, so bash would go on with the next lane.
  trap 'exit 130' INT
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

# Runs a function whose tests get only the CPU time that others leave.
yielding() {
  local test_wrapper=(chrt --idle 0)
  "$@"
}

# The lanes on the two sides of a pipe run at the same time. The pipes carry no data. Unlike background jobs, the
# commands of a pipeline receive Ctrl-C.
run_chosen_lanes() {
  run_lanes product integration cluster | yielding run_lanes simulation deliberate-bugs fresh-seeds
  # The simulator must have ended before containers start, because its idle priority counts only within one cgroup.
  run_lanes languages python clients | run_lanes kubernetes
  # These have real-time tests, which must run alone.
  run_lanes deploy bench
}

# --- commands --------------------------------------------------------------------------------------------------------

check_lane() { [[ " ${lanes[*]} " == *" $1 "* ]] || die "there is no lane '$1'; the lanes are: ${lanes[*]}"; }

check_share() {
  if ! [[ $1 =~ ^([1-9][0-9]*)/([1-9][0-9]*)$ ]] || ((BASH_REMATCH[1] > BASH_REMATCH[2])); then
    die "'$1' is no share; write 2/4 for the second of four"
  fi
}

cmd_test() {
  local asked=() chosen=() excepted=() filters=() asked_options=() asked_share='' only_builds='' lane
  while [ $# -gt 0 ]; do
    case $1 in
      --lane=* | --except=* | --share=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
      --lane) check_lane "${2:-}"; asked+=("$2"); shift ;;
      --except) check_lane "${2:-}"; excepted+=("$2"); shift ;;
      --share) check_share "${2:-}"; asked_share=$2; shift ;;
      --all) asked=("${lanes[@]}") choose_rocksdb=need_rocksdb ;;
      --rocksdb) choose_rocksdb=need_rocksdb ;;
      --no-skips) forbids_skips=yes ;;
      --no-run) only_builds=yes ;;
      --) asked_options=("${@:2}"); break ;;
      -h | --help) usage; return ;;
      -*) die "test has no option $1; see ./dev help. Options of the tests follow a --" ;;
      '') die "a filter is empty" ;;
      *) filters+=("$1") ;;
    esac
    shift
  done
  [[ ${#asked[@]} -gt 0 || ${#filters[@]} -eq 0 ]] || selects_only_logic || asked=("${searched_lanes[@]}")
  # Most ignored tests are long measurements.
  [[ ${asked_options[*]} != *ignored* ]] || export NEXTEST_PROFILE=unlimited
  [[ ${asked_options[*]} != *--no*capture* ]] || shows_output=yes
  for lane in "${lanes[@]}"; do
    [[ " ${asked[*]:-product} " != *" $lane "* || " ${excepted[*]} " == *" $lane "* ]] || chosen+=("$lane")
  done
  [ ${#chosen[@]} -gt 0 ] || die "--except leaves no lane to run"
  open_report
  trap 'exit 130' INT
  prepare_lanes
  [ -z "$only_builds" ] || return 0
  run_chosen_lanes
  for lane in "${lanes[@]}"; do
    is_chosen "$lane" || printf '%-16s %s\n' "$lane" "${lane_topic[$lane]}"
  done >"$report/lanes.left-out"
  summarize
}

cmd_fresh() { cmd_test --lane fresh-seeds; }

# Runs the tests that need no wasmtime, tonic or RocksDB, with a tenth of the simulator's fixed seeds.
cmd_quick() {
  need_basics; need_rust
  SIM_FIXED_SEEDS=${SIM_FIXED_SEEDS:-50} bounded "$test_timeout" \
    cargo test --quiet --tests -p mks-logic -p mks-tests-sim -p mks-tests-arch -- \
    --skip every_deliberate_bug_is_caught --skip "$short_simulation" "$@"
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
