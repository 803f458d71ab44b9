#!/usr/bin/env bash
# `./dev bench`, `./dev overload` and `./dev pprof`: load and CPU profiles for local nodes. ./dev sources this file.
# shellcheck disable=SC2154

cmd_bench() {
  [ "$(cat "$state/profile" 2>/dev/null)" != dev ] || note "these nodes are a debug build, which is slow; for meaningful results run: ./dev down; ./dev up --profiling"
  cmd_mks bench "$@"
}

cmd_overload() {
  need_toolchain
  # Two builds, so that mks has the features of `./dev up --profiling`, and shares its crates.
  [[ " $* " =~ \ (-h|--help)\  ]] || build_mks profiling
  bounded "$build_timeout" cargo build --locked --profile profiling -p mks-tests-overload || die "the build failed; see above"
  exec "$(built_in profiling)/mks-tests-overload" "$(built_in profiling)/mks" "$@"
}

cmd_pprof() {
  local pid seconds=${2:-$pprof_seconds_default}
  check_node "${1:-}"
  [[ "$seconds" =~ ^[0-9]+$ ]] || die "the duration must be a number of seconds, not '$seconds'"
  pid=$(node_pid "$1") || die "node $1 is not running"
  have perf || { apt_refresh && install_packages "$([ -n "$(apt_candidate linux-perf)" ] && echo linux-perf || echo "linux-tools-$(uname -r)")"; }
  step "recording node $1 (pid $pid) for $seconds s"
  bounded $((seconds + 30))s perf record --quiet -F 199 --call-graph fp -p "$pid" -o "$state/perf.data" -- sleep "$seconds" ||
    die "perf failed; as a plain user it needs: sudo sysctl kernel.perf_event_paranoid=1"
  perf report -i "$state/perf.data" --stdio --no-children -g none --percent-limit 0.5 2>/dev/null | grep -v '^#\|^$' | head -n 60
  note "see the whole profile with: perf report -i $state/perf.data"
}
