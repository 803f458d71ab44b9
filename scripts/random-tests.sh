#!/usr/bin/env bash
# `./dev sim` and `./dev fuzz`: long runs of the simulator and the fuzzer. ./dev sources this file.
# shellcheck disable=SC2154

# The profile `sim` is optimised, and keeps all assertions.
cmd_sim() {
  need_basics; need_rust
  bounded "$build_timeout" cargo build -p mks-tests-sim --profile sim || die "the build failed; see above"
  "$(built_in sim)/mks-sim" "$@"
}

cmd_fuzz() { need_toolchain; have c++ || install_packages g++; exec tests/fuzz/run "$@"; }
