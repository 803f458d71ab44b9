#!/usr/bin/env bash
# Messages and time limits, for all other scripts. ./dev sources this file.

if [ -t 2 ]; then bold=$'\e[1m' red=$'\e[31m' plain=$'\e[0m'; else bold='' red='' plain=''; fi

step() { printf '%s==> %s%s\n' "$bold" "$*" "$plain" >&2; }
note() { printf '    %s\n' "$*" >&2; }
die() { printf '%serror:%s %s\n' "$red" "$plain" "$*" >&2; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }
in_ci() { [ "${CI:-}" = true ]; }

# Runs a command with the time limit $1. The command keeps the terminal, and receives Ctrl-C.
bounded() {
  local bound=$1 code=0
  shift
  timeout --foreground --kill-after=10s "$bound" "$@" || code=$?
  [ "$code" -ne 124 ] || note "stopped after $bound: $*"
  return "$code"
}
