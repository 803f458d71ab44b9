#!/usr/bin/env bash
# The nodes of the local cluster: their directories, ports, configs and processes. ./dev sources this file.
# shellcheck disable=SC2154

node_dir() { echo "$state/node-$1"; }
client_port() { echo $((port_base + 10 * $1 + 1)); }
peer_port() { echo $((port_base + 10 * $1 + 2)); }
http_port() { echo $((port_base + 10 * $1 + 3)); }

# Prints the numbers of all local nodes, except those that have left the cluster.
known_nodes() {
  local dir
  for dir in "$state"/node-*; do [ ! -d "$dir" ] || echo "${dir##*-}"; done | sort -n
}

# Prints the pid of node $1 if that process runs this clone's binary. The pid file alone is not enough: pids are reused.
node_pid() {
  local pid exe
  pid=$(cat "$(node_dir "$1")/pid" 2>/dev/null) || return 1
  [[ "$pid" =~ ^[0-9]+$ ]] || return 1
  exe=$(readlink "/proc/$pid/exe" 2>/dev/null) || return 1
  [ "${exe% (deleted)}" = "$mks" ] && echo "$pid"
}

running_nodes() { local i; for i in $(known_nodes); do ! node_pid "$i" >/dev/null || echo "$i"; done; }

# Prints the client addresses of the running nodes, separated by commas.
addresses() {
  local i list=''
  for i in $(running_nodes); do list+="${list:+,}127.0.0.1:$(client_port "$i")"; done
  [ -n "$list" ] || die "no local node runs; start some with: ./dev up"
  echo "$list"
}

check_node() {
  [[ "${1:-}" =~ ^[0-9]+$ ]] || die "no node given; name one by its number, such as 1"
  [ -d "$(node_dir "$1")" ] || die "node $1 does not exist; the local nodes are: $(known_nodes | tr '\n' ' ')"
}

is_alive() { curl -fsS --max-time 2 -o /dev/null "http://127.0.0.1:$(http_port "$1")/health" 2>/dev/null; }
is_ready() { curl -fsS --max-time 2 -o /dev/null "http://127.0.0.1:$(http_port "$1")/ready" 2>/dev/null; }

# Whether TCP or UDP port $1 is in use. Reads /proc, because a fresh machine has no ss.
port_taken() {
  local hex
  hex=$(printf '%04X' "$1")
  cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk -v p=":$hex\$" '$2 ~ p && $4 == "0A" { found = 1 } END { exit !found }' ||
    cat /proc/net/udp /proc/net/udp6 2>/dev/null | awk -v p=":$hex\$" '$2 ~ p { found = 1 } END { exit !found }'
}

check_ports() {
  local i port
  for i in "$@"; do
    for port in "$(client_port "$i")" "$(peer_port "$i")" "$(http_port "$i")"; do
      ! port_taken "$port" || die "port $port (node $i) is in use by another program; choose other ports: MKS_DEV_PORT_BASE=$((port_base + 1000)) ./dev up"
    done
  done
}

make_key() { [ -s "$state/cluster.key" ] || "$mks" keygen "$state/cluster.key" >/dev/null || die "can't create a cluster key"; }

# Starts node $1, detached from the terminal. Its pid is recorded before anything else can fail.
launch() {
  local dir
  dir=$(node_dir "$1")
  setsid "$mks" start --config "$dir/mks.toml" </dev/null >>"$dir/log" 2>&1 9>&- &
  echo $! >"$dir/pid"
}

# Waits until the check $1 (is_ready or is_alive) passes for the given nodes. If a node stops or times out, prints the
# end of its log and fails.
wait_until() {
  local i why begin=$SECONDS what=$1
  shift
  for i in "$@"; do
    until "$what" "$i"; do
      why=''
      # A process that was just forked has not executed mks yet, so it gets a grace period.
      if ! node_pid "$i" >/dev/null && ((SECONDS - begin > 1)); then why="has stopped"; fi
      ((SECONDS - begin <= ready_timeout_s)) || why="is not ready after $ready_timeout_s s"
      [ -z "$why" ] || { tail -n 15 "$(node_dir "$i")/log" >&2; die "node $i $why; the end of its log is above"; }
      sleep 0.1
    done
  done
}

wait_ready() {
  local i
  wait_until is_ready "$@"
  for i in "$@"; do
    note "node $i serves: clients 127.0.0.1:$(client_port "$i"), HTTP http://127.0.0.1:$(http_port "$i")"
  done
}

# Waits until the process of node $1 has exited, and kills the process after a timeout.
wait_gone() {
  local pid begin=$SECONDS
  while pid=$(node_pid "$1"); do
    if ((SECONDS - begin > stop_timeout_s)); then
      note "node $1 has not stopped after $stop_timeout_s s; killing it"
      kill -KILL "$pid" 2>/dev/null || true
    fi
    sleep 0.2
  done
  rm -f "$(node_dir "$1")/pid"
}

# One command at a time may change the local nodes.
take_lock() {
  mkdir -p "$state"
  exec 9>"$state/lock"
  flock -w 5 9 || die "another ./dev command is changing the local nodes; wait for it to end"
}

# Prints the peer addresses of nodes 2 to $1, as the items of a TOML array.
bootstrap_peers() {
  local i list=''
  for ((i = 2; i <= $1; i++)); do list+="${list:+, }\"127.0.0.1:$(peer_port "$i")\""; done
  echo "$list"
}

# Writes the config of node $1, for a cluster of $2 nodes with the adapter $3. Node 1 bootstraps the cluster, unless
# another node already belongs to one. The other nodes join node 1, and are accepted automatically.
write_config() {
  local i=$1 nodes=$2 adapter=$3 dir entry
  dir=$(node_dir "$i")
  mkdir -p "$dir"
  entry="join = [\"127.0.0.1:$(peer_port 1)\"]"
  [ "$i" != 1 ] || entry="bootstrap = true"$'\n'"join = [$(bootstrap_peers "$nodes")]"
  cat >"$dir/mks.toml" <<TOML
# Written by ./dev up. docs/mks.example.toml explains every setting.

[node]
id = $i
data_dir = "$dir/data"

[listen]
client = "127.0.0.1:$(client_port "$i")"
peer = "127.0.0.1:$(peer_port "$i")"
http = "127.0.0.1:$(http_port "$i")"

[cluster]
key_file = "$state/cluster.key"
$entry
initial_nodes = $nodes
join_policy = "auto"
start_command = "./dev start {node}"

[storage]
adapter = "$adapter"
TOML
}

# Configures and starts the nodes $2.., which must be stopped. A new cluster waits for $1 nodes.
start_nodes() {
  local i initial_nodes=$1
  shift
  step "starting node(s) $*"
  for i in "$@"; do
    write_config "$i" "$initial_nodes" "$(cat "$state/adapter")"
    launch "$i"
  done
  wait_ready "$@"
}

check_count() { [[ "$2" =~ ^[1-9][0-9]?$ && "$2" -le "$nodes_max" ]] || die "$1 takes a number of nodes from 1 to $nodes_max, not '$2'"; }
