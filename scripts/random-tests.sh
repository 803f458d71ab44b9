#!/usr/bin/env bash
# `./dev sim`, `./dev chaos` and `./dev fuzz`: long runs with random input. ./dev sources this file.
# shellcheck disable=SC2154

# The profile `sim` is optimised, and keeps all assertions.
cmd_sim() {
  need_basics; need_rust
  bounded "$build_timeout" cargo build -p mks-tests-sim --profile sim || die "the build failed; see above"
  "$(built_in sim)/mks-sim" "$@"
}

cmd_chaos() {
  export CHAOS_SEED=$RANDOM CHAOS_MINUTES=10 NEXTEST_PROFILE=unlimited
  while [ $# -gt 0 ]; do
    [[ $1 =~ ^--(seed|minutes)$ && ${2:-} =~ ^[0-9]{1,18}$ ]] || die "usage: ./dev chaos [--seed N] [--minutes M]"
    if [ "$1" = --seed ]; then CHAOS_SEED=$2; else CHAOS_MINUTES=$2; fi
    shift 2
  done
  cmd_test chaos::search -- --ignored --nocapture
}

cmd_fuzz() { need_toolchain; have c++ || install_packages g++; exec tests/fuzz/run "$@"; }
