#!/usr/bin/env bash
# Helpers for the scripts in this directory. Each script gets the binary and an empty directory, and runs in its own
# namespaces.
# The exit code 77 means that this machine can't run the script.
# shellcheck disable=SC2034
set -euo pipefail
root=$(readlink -f "$(dirname "${BASH_SOURCE[0]}")/../../..") mks=$1 home=$2
trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2' ERR
cd "$home"
ip link set lo up

skip() { echo "$*"; exit 77; }

# Repeats a command until it succeeds, for a minute at most.
eventually() {
  local end=$((SECONDS + 60))
  until "$@"; do
    ((SECONDS < end)) || return 1
    sleep 0.3
  done
}

# Succeeds if the output of a command has the text $1, whatever its exit code is.
prints() { [[ $("${@:2}" 2>&1 || true) == *"$1"* ]]; }
