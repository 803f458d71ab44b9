#!/usr/bin/env bash
# The commands of ./dev for packages and containers. ./dev sources this file.
# shellcheck disable=SC2154

cargo_about_version=0.9.3

release_libraries() {
  need_basics; need_rust; need_python
  mkdir -p dist
  package_crates --quiet
  cp "$CARGO_TARGET_DIR"/package/mks-*-"$(workspace_version)".crate dist
  install_python_client "$python_client_venv"
  (cd clients/python && "$python_client_venv/bin/maturin" sdist --out "$root/dist")
  (cd clients/python && "$python_client_venv/bin/maturin" build --locked --release --out "$root/dist")
  install_typescript_client
  cp "$typescript_project/mks-client.tgz" "dist/mks-client-$(workspace_version).tgz"
  deploy/checksums dist
}

workspace_version() { sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml; }

# Packs the crates that can be published, and builds each from its package. The arguments go to cargo.
package_crates() {
  # shellcheck disable=SC2046
  cargo package --locked --allow-dirty $(sed -n 's/^\(mks-[a-z-]*\) = .* version = .*/--package=\1/p' Cargo.toml) "$@"
}

cmd_release() {
  local about
  case ${1:-} in
    '') ;;
    --libraries) release_libraries; return ;;
    --rocksdb) rocksdb_from_source ;;
    *) die "release has no option $1; see ./dev help" ;;
  esac
  need_toolchain; need_package_tools
  about=$(PATH="$PATH:$tools/bin" command -v cargo-about || compiled_tool cargo-about "$cargo_about_version" --features cli)
  export NOTICES="$CARGO_TARGET_DIR/notices"
  PATH="$PATH:$(dirname "$about")" deploy/notices >"$NOTICES"
  build_mks release
  deploy/package "$(built_in release)/mks" dist
  deploy/check-archive dist/mks-"$(workspace_version)"-linux-*.tar.gz
  build_operator release
  deploy/package "$(built_in release)/mks-operator" dist image
}

# The directory with the cluster key, the node numbers, and the generated config files.
containers="${MKS_DEV_COMPOSE_DIR:-$root/.compose}"

containers_run() { [ -e "$containers/running" ]; }

# Sets ENGINE and the array `compose`.
find_engine() {
  if docker info >/dev/null 2>&1; then
    ENGINE=docker compose=(docker compose)
    docker compose version >/dev/null 2>&1 || compose=(docker-compose)
  else
    need_podman
    ENGINE=podman compose=(podman-compose)
  fi
}

# Runs Compose, and shows its output only on failure. Compose is verbose, and podman-compose prints the cluster key.
run_compose() {
  local key
  key=$(cat "$containers/cluster.key")
  ENGINE=$ENGINE CLUSTER_KEY=$key CONFIG_DIR="$containers/config" MKS_IMAGE=$(cat "$containers/image") \
    "${compose[@]}" -p mks -f "$root/.compose.yaml" "$@" >"$containers/log" 2>&1 ||
    { sed "s/$key/KEY/g" "$containers/log" >&2; die "compose failed; see above"; }
}

# Prints the file $1, extended to all nodes. Nodes 1 to 3 always exist. Each further node gets a copy of the lines of
# node 3.
for_all_nodes() {
  awk -v further="$(tail -n +4 "$containers/nodes" | paste -sd' ')" '
    function copy(   count, nodes, i, text) {
      count = split(further, nodes)
      for (i = 1; i <= count; i++) {
        text = block
        gsub(/store-3/, "store-" nodes[i], text)
        sub(/--id, "3"/, "--id, \"" nodes[i] "\"", text)
        printf "%s", text
      }
      block = ""
    }
    block != "" && !/^    [a-z<]/ { copy() }
    block != "" || /^ *(server |- )?store-3/ { block = block $0 "\n" }
    { print }
    END { copy() }' "$1"
}

write_compose_files() {
  local file
  mkdir -p "$containers/config"
  for file in haproxy.cfg prometheus.yml; do for_all_nodes "$root/deploy/compose/$file" >"$containers/config/$file"; done
  chmod -R a+rX "$containers/config"
  # The generated file is next to the original, so that relative paths still work.
  for_all_nodes "$root/docker-compose.yaml" >"$root/.compose.yaml"
}

container_runs() { [ "$("$ENGINE" inspect --format '{{.State.Running}}' "$1" 2>/dev/null)" = true ]; }

# Runs the command line client in the first container that runs.
container_mks() {
  local i
  for i in $(<"$containers/nodes"); do
    ! container_runs "mks-store-$i" || { "$ENGINE" exec "mks-store-$i" mks "$@"; return; }
  done
  die "no node runs in a container; start them with: ./dev dc"
}

# Waits until the given nodes serve.
wait_containers() {
  local i begin=$SECONDS
  for i; do
    until "$ENGINE" exec "mks-store-$i" mks --json status 2>/dev/null | grep -q '"ready":true'; do
      if ! container_runs "mks-store-$i" || ((SECONDS - begin > ready_timeout_s)); then
        "$ENGINE" logs --tail 15 "mks-store-$i" >&2 || tail -n 15 "$containers/log" | grep -v '^podman run' >&2
        die "node $i does not serve; see above"
      fi
      sleep 0.5
    done
  done
}

# Builds and loads the image, unless MKS_IMAGE names one. $1: dev or release.
make_image() {
  local binary=${MKS_BIN:-}
  [ -z "${MKS_IMAGE:-}" ] || { echo "$MKS_IMAGE" >"$containers/image"; return; }
  need_basics; need_package_tools
  if [ -z "$binary" ]; then need_toolchain; build_mks "$1"; binary="$(built_in "$1")/mks"; fi
  rm -rf "$containers/dist"
  deploy/package "$binary" "$containers/dist" image >/dev/null
  "$ENGINE" load --quiet --input "$containers"/dist/*.tar >/dev/null
  rm -rf "$containers/dist"
  echo "localhost/mks:$("$binary" --version | cut -d' ' -f2)" >"$containers/image"
}

cmd_dc() {
  local profile=dev ids=() service
  case ${1:-} in
    '') ;;
    --release) profile=release ;;
    mks) containers_run || die "there are no containers; start them with: ./dev dc"; find_engine; container_mks "${@:2}"; return ;;
    *) die "dc has no option $1; see ./dev help" ;;
  esac
  find_engine
  mkdir -p "$containers"
  [ -s "$containers/cluster.key" ] || (umask 077; od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >"$containers/cluster.key")
  [ -s "$containers/nodes" ] || { seq 3 >"$containers/nodes"; echo 3 >"$containers/last"; }
  make_image "$profile"
  write_compose_files
  step "starting the containers with $ENGINE"
  touch "$containers/running"
  run_compose up -d
  mapfile -t ids <"$containers/nodes"
  wait_containers "${ids[@]}"
  for service in proxy prometheus; do
    container_runs "mks-$service" || die "the nodes run, but mks-$service does not. Is its port in use? See $containers/log"
  done
  curl -fs --retry 20 --retry-delay 1 --retry-all-errors -o /dev/null http://127.0.0.1:8080/ready ||
    die "the proxy reaches no node; see: $ENGINE logs mks-proxy"
  cat <<NEXT

The cluster is up. Try:
  curl 'http://127.0.0.1:8080/set?key=a&value=1'; curl 'http://127.0.0.1:8080/get?key=a'
  $ENGINE kill mks-store-3; ./dev dc mks doctor
  ./dev dc-e2e, ./dev scale 5, ./dev dc!

Dashboard: http://127.0.0.1:8080/ui; Prometheus: http://127.0.0.1:9090; gRPC: 127.0.0.1:7400
NEXT
}

cmd_dc_down() {
  local wipe=${1:-} i
  [[ -z "$wipe" || "$wipe" = --wipe ]] || die "dc! has no option $1; see ./dev help"
  [ -s "$containers/image" ] || { note "there are no containers"; return; }
  find_engine
  write_compose_files
  step "stopping the containers"
  run_compose down --timeout 30
  rm -f "$containers/running"
  [ -n "$wipe" ] || { note "their data stays; start them again with: ./dev dc"; return; }
  for i in $(seq "$(<"$containers/last")"); do "$ENGINE" volume rm "mks_store-$i" >/dev/null 2>&1 || true; done
  rm -rf "$containers" "$root/.compose.yaml"
  note "their data is deleted"
}

# The load of deploy/compose/k6.js: 100 writes and 1,000 reads a second.
cmd_dc_e2e() {
  local duration=${1:-1m}
  containers_run || die "there are no containers; start them with: ./dev dc"
  if have k6; then exec k6 run -e "DURATION=$duration" deploy/compose/k6.js; fi
  note "k6 is not installed, so mks bench sends the same load through the proxy"
  find_engine
  container_mks --addr proxy:7400 bench --client unary --rate 1100 --reads 0.909 --value-size 13 --keys 1000 --fill \
    --pids none --duration "$duration"
}

# Makes the proxy and Prometheus reload their configs with the current nodes.
publish_nodes() {
  write_compose_files
  "$ENGINE" kill --signal HUP mks-proxy mks-prometheus >/dev/null
}

# Accepts nodes that have joined, waits for the moves, and removes the containers of nodes that have left.
finish_scaling() {
  local list i joining=()
  list=$(container_mks --json node list | tr '{' '\n')
  mapfile -t joining < <(sed -n '/"standing":"joining"/s/.*"node":\([0-9]*\).*/\1/p' <<<"$list")
  [ ${#joining[@]} -eq 0 ] || container_mks node accept "${joining[@]}" >&2
  container_mks moves --wait >&2 || die "not all data has moved yet, but the nodes continue; run this command again"
  list=$(container_mks --json node list)
  for i in $(<"$containers/nodes"); do
    ! grep -q "\"node\":$i," <<<"$list" || continue
    step "removing the container and the volume of node $i, which has left"
    "$ENGINE" rm --force "mks-store-$i" >/dev/null
    "$ENGINE" volume rm "mks_store-$i" >/dev/null
    sed -i "/^$i\$/d" "$containers/nodes"
  done
  publish_nodes
}

scale_containers() {
  local wanted=$1 ids=() new=() last i
  ((wanted >= 3)) || die "the containers keep three copies of each key, so they need at least 3 nodes"
  find_engine
  mapfile -t ids <"$containers/nodes"
  for i in 1 2 3; do container_runs "mks-store-$i" || die "node $i is not running; run: $ENGINE start mks-store-$i"; done
  # Finish an interrupted `./dev scale` first.
  finish_scaling
  mapfile -t ids <"$containers/nodes"
  if ((wanted > ${#ids[@]})); then
    last=$(<"$containers/last")
    mapfile -t new < <(seq $((last + 1)) $((last + wanted - ${#ids[@]})))
    echo "${new[-1]}" >"$containers/last"
    printf '%s\n' "${new[@]}" >>"$containers/nodes"
    write_compose_files
    step "starting node(s) ${new[*]}"
    run_compose up -d "${new[@]/#/store-}"
    wait_containers "${new[@]}"
  elif ((wanted < ${#ids[@]})); then
    step "moving all data off node(s) ${ids[*]:wanted}"
    container_mks node leave "${ids[@]:wanted}" >&2
  fi
  finish_scaling
  note "the data is now on the nodes $(paste -sd' ' "$containers/nodes")"
}
