#!/usr/bin/env bash
# What `./dev test` prints while tests run, and its summary. ./dev sources this file.

# The logs of a run: a directory for each lane, and the file `times`. Commands with the same MKS_DEV_REPORT add to one
# report, and each summary covers all of it.
report="${MKS_DEV_REPORT:-$CARGO_TARGET_DIR/report}"
allowed_skips=tests/skips.txt
# Set by --no-skips: any skipped test fails the run.
forbids_skips=''
# Set by --nocapture: all output of the tests is shown.
shows_output=''

open_report() {
  [ -n "${MKS_DEV_REPORT:-}" ] || rm -rf "$report"
  mkdir -p "$report"
}

# Records the duration of the step $1, which began when $SECONDS was $2.
record_time() {
  local seconds=$((SECONDS - $2))
  printf '%-20s %3d min %02d s\n' "$1" $((seconds / 60)) $((seconds % 60)) | tee -a "$report/times" | sed 's/^/    /' >&2
}

# Filters the output of the tests with the label $1: shows failures, tests of 10 seconds or more, and the result.
show_progress() {
  local line
  while IFS= read -r line; do
    case $line in
      'test result: ok. 0 passed'* | 'test result: 0 passed') ;;
      'test result: '*) echo "$line ($1)" ;;
      'test '*' FAILED'* | 'test '*' <'?*?.???'s>' | 'test '*' has been running for '*) echo "$line" ;;
      *) [ -z "$shows_output" ] || echo "$line" ;;
    esac
  done
}

# Runs a test command, and keeps its output as $1.out and $1.err. A failure leaves the label $2 in $1.failed.
logged() {
  local log=$1 label=$2
  shift 2
  "$@" 2>"$log.err" | tee "$log.out" | show_progress "$label" >&2 || echo "$label" >"$log.failed"
}

# Prints all logs with the extension $1.
all_logs() { find "$report" -name "*.$1" -exec cat {} +; }

skipped_tests() { { all_logs out; all_logs err; } | sed -n 's/^.*SKIPPED //p' | sort -u; }

# The skipped tests that tests/skips.txt does not name.
forbidden_skips() {
  skipped_tests | awk -F': ' 'FILENAME != "-" { if (/^[^#].*: ./) allowed[$1]; next } !($1 in allowed)' "$allowed_skips" -
}

# Prints the output of failed tests, and the end of their stderr.
show_failures() {
  local failed
  while IFS= read -r failed; do
    step "$(cat "$failed") failed; its logs are ${failed%.failed}.out and .err"
    sed -n '/^failures:$/,$p' "${failed%.failed}.out" | grep -a '' || tail -n 20 "${failed%.failed}.out"
    tail -n 20 "${failed%.failed}.err" | sed -E "s/ '?--skip=[^ ]+//g"
  done < <(find "$report" -name '*.failed')
}

# Prints the place and the first line of each panic of a failed test. The logs of nodes bury them in the full output.
panics() {
  find "$report" -name '*.out' -exec sed -sn '/^failures:$/,$p' {} + | sed -n "/^ *thread '.* panicked at /{p;n;p}" | cut -c-400
}

# Prints the heading $1 and the lines on stdin, if there are any.
section() { awk -v heading="$1" 'NR == 1 { print "==> " heading } { print "    " $0 }'; }

# Prints the summary. Fails if a test failed, if no test ran, or if a test was skipped that must run.
summarize() {
  local passed failed
  read -r passed failed < <(all_logs out | awk '/^test .* \.\.\. ok/ { p++ } /^test .* \.\.\. FAILED/ { f++ } END { print p + 0, f + 0 }')
  show_failures
  skipped_tests | section "skipped on this machine"
  section "times; some lanes run side by side" <"$report/times"
  all_logs out | sed -En 's/^test (.+) \.\.\. .*<([0-9]+)\.[0-9]+s>$/\2 \1/p' | sort -rn |
    awk 'NR <= 10 { printf "%4d s  %s %s\n", $1, $2, $3 }' | section "the slowest tests"
  all_logs left-out | section "lanes that did not run; ./dev test --lane NAME runs one, and --all runs all"
  all_logs out | sed -En 's/^test (.+) \.\.\. FAILED.*/\1/p' | section "failed"
  panics | section "their panics"
  echo "tests: $passed passed, $failed failed, $(skipped_tests | wc -l) skipped"

  [ -z "$(all_logs failed)" ] || die "tests failed in: $(all_logs failed | paste -sd' ')"
  ((passed > 0)) || die "no test has run. --all chooses all lanes, and -- --ignored the ignored tests"
  [[ -z $forbids_skips || -z $(skipped_tests) ]] || die "tests were skipped, and --no-skips forbids that; see above for what they need"
  if in_ci && [ -n "$(forbidden_skips)" ]; then
    forbidden_skips | section "skipped, and not named in $allowed_skips"
    die "CI must run these tests. Give its machine what they need, or name them with a reason in $allowed_skips"
  fi
}
