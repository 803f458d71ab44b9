#!/usr/bin/env bash
# The commands that start, stop and inspect the local cluster. ./dev sources this file.
# shellcheck disable=SC2154

cmd_up() {
  local nodes='' adapter profile=dev ids=()
  adapter=$(cat "$state/adapter" 2>/dev/null || echo fjall)
  mapfile -t ids < <(known_nodes)
  while [ $# -gt 0 ]; do
    case $1 in
      --nodes) nodes=${2:-}; shift ;;
      --nodes=*) nodes=${1#*=} ;;
      --adapter) adapter=${2:-}; shift ;;
      --adapter=*) adapter=${1#*=} ;;
      --profiling | --release) profile=${1#--} ;;
      *) die "up has no option $1; see ./dev help" ;;
    esac
    shift || true
  done
  [ -n "$nodes" ] || nodes=$((${#ids[@]} > 0 ? ${#ids[@]} : 3))
  check_count --nodes "$nodes"
  [ ${#ids[@]} -gt 0 ] || mapfile -t ids < <(seq "$nodes")
  [ "$nodes" = ${#ids[@]} ] || die "there is data of ${#ids[@]} nodes already; start them with ./dev up, then run: ./dev scale $nodes"
  [[ "$adapter" =~ ^(fjall|bitcask|rocksdb)$ ]] || die "--adapter takes fjall, bitcask or rocksdb, not '$adapter'"

  take_lock
  check_before_up "$adapter"
  check_ports "${ids[@]}"
  need_toolchain
  [ "$adapter" != rocksdb ] || need_rocksdb
  build_mks "$profile"

  mkdir -p "$state/bin"
  install -m 755 "$(built_in "$profile")/mks" "$mks"
  echo "$profile" >"$state/profile"
  echo "$adapter" >"$state/adapter"
  echo "$port_base" >"$state/port-base"
  make_key
  start_nodes "$nodes" "${ids[@]}"
  smoke_test "${ids[-1]}"
  print_next_steps "${ids[-1]}"
}

check_before_up() {
  local running before
  running=$(running_nodes | tr '\n' ' ')
  [ -z "$running" ] || die "these nodes are already running: ${running}- see ./dev status; stop them with ./dev down, or start a killed one with ./dev start NODE"
  before=$(cat "$state/adapter" 2>/dev/null) || return 0
  [ "$before" = "$1" ] || note "these nodes have data in $before: each node copies it to $1 before it serves"
}

# Puts a key through node 1, and reads it back through node $1.
smoke_test() {
  local value got
  value="world at $(date +%T)"
  step "one put through node 1, one get through node $1"
  bounded "$command_timeout" "$mks" --addr "127.0.0.1:$(client_port 1)" put hello "$value" >&2 || die "the put failed; see ./dev logs 1"
  got=$(bounded "$command_timeout" "$mks" --addr "127.0.0.1:$(client_port "$1")" get hello) || die "the get failed; see ./dev logs $1"
  [ "$got" = "$value" ] || die "the get returned '$got' after a put of '$value'"
  note "put hello = '$value', and the get returned it"
}

print_next_steps() {
  cat <<NEXT

The cluster is up. Try:
  ./dev mks put greeting hi && ./dev mks get greeting
  curl 'http://127.0.0.1:$(http_port 1)/set?key=a&value=1'; curl 'http://127.0.0.1:$(http_port "$1")/get?key=a'
  ./dev kill $1; ./dev mks put greeting "still here"; ./dev start $1
  ./dev scale 5; ./dev scale 3
  ./dev logs, ./dev status, ./dev down

Dashboard: http://127.0.0.1:$(http_port 1)/ui
gRPC for any client: 127.0.0.1:$(client_port 1) (reflection is on); metrics: http://127.0.0.1:$(http_port 1)/metrics
NEXT
}

cmd_down() {
  local wipe=${1:-} i pid
  [[ -z "$wipe" || "$wipe" = --wipe ]] || die "down has no option $1; see ./dev help"
  take_lock
  for i in $(running_nodes); do
    pid=$(node_pid "$i") || continue
    step "stopping node $i (pid $pid)"
    kill -TERM "$pid" 2>/dev/null || true
  done
  for i in $(known_nodes); do wait_gone "$i"; done
  [ -z "$wipe" ] || rm -rf "$state"
  note "all nodes have stopped${wipe:+, and their data is deleted}; start them again with: ./dev up"
}

cmd_status() {
  local i pid text
  [ -n "$(known_nodes)" ] || die "there are no local nodes; create some with: ./dev up"
  printf '%-6s %-8s %-10s %-18s %-18s %s\n' node pid state clients peers HTTP
  for i in $(known_nodes); do
    pid=$(node_pid "$i") || pid='-'
    text=down
    if [ "$pid" != - ]; then if is_ready "$i"; then text=serving; else text='not ready'; fi; fi
    printf '%-6s %-8s %-10s %-18s %-18s %s\n' "$i" "$pid" "$text" "127.0.0.1:$(client_port "$i")" "127.0.0.1:$(peer_port "$i")" "http://127.0.0.1:$(http_port "$i")"
  done
  [ -z "$(running_nodes)" ] || { echo && cmd_mks status; }
}

cmd_logs() {
  local i files=()
  [ $# -eq 0 ] || check_node "$1"
  for i in ${1:-$(known_nodes)}; do files+=("$(node_dir "$i")/log"); done
  [ ${#files[@]} -gt 0 ] || die "there are no local nodes; create some with: ./dev up"
  if [ -t 1 ]; then exec tail -n 30 -F "${files[@]}"; else exec tail -n 200 "${files[@]}"; fi
}

cmd_kill() {
  local pid
  check_node "${1:-}"
  take_lock
  pid=$(node_pid "$1") || die "node $1 is not running"
  kill -KILL "$pid"
  note "node $1 (pid $pid) was killed; start it again with: ./dev start $1"
}

cmd_start() {
  local i known=() running=() down=()
  [ $# -gt 0 ] || check_node ''
  for i in "$@"; do check_node "$i"; done
  take_lock
  for i in "$@"; do ! node_pid "$i" >/dev/null || die "node $i is already running (pid $(node_pid "$i"))"; done
  [ -x "$mks" ] || die "$mks is missing; run: ./dev up"
  for i in "$@"; do launch "$i"; done
  wait_until is_alive "$@"
  mapfile -t known < <(known_nodes)
  mapfile -t running < <(running_nodes)
  if ((${#running[@]} * 2 > ${#known[@]})); then wait_ready "$@"; return; fi
  # No node serves without a majority, so waiting for readiness would time out.
  for i in "${known[@]}"; do node_pid "$i" >/dev/null || down+=("$i"); done
  note "node(s) $* run, but serve only when more than half of the ${#known[@]} nodes run; start more: ./dev start ${down[*]}"
}

cmd_mks() {
  [ -x "$mks" ] || die "there is no local cluster; run: ./dev up"
  MKS_ADDR="${MKS_ADDR:-$(addresses)}" "$mks" "$@"
}
