#!/usr/bin/env bash
# `./dev scale`: resizes the Kubernetes store, or else the containers, or else the local cluster.
# ./dev sources this file.
# shellcheck disable=SC2154

# Prints the members of the cluster as JSON fragments, one per line.
members() {
  local list
  list=$(MKS_ADDR=$(addresses) bounded "$command_timeout" "$mks" --json node list) || die "the cluster does not return its members; see ./dev status"
  tr '{' '\n' <<<"$list"
}

# Renames the directories of nodes that have left, so that their numbers are never reused. ./dev down --wipe removes the
# directories.
archive_removed_nodes() {
  local list i
  list=$(members)
  for i in $(known_nodes); do
    ! grep -q "\"node\":$i," <<<"$list" || continue
    wait_gone "$i"
    mv "$(node_dir "$i")" "$state/left-$i"
    note "node $i has left the cluster; its old files are in $state/left-$i"
  done
}

wait_moved() {
  MKS_ADDR=$(addresses) bounded "$scale_timeout" "$mks" moves --wait >&2 || die "not all data has moved yet, but the nodes continue; follow them with: ./dev mks moves --watch"
  archive_removed_nodes
}

cmd_scale() {
  local wanted=${1:-} ids=() new last begin list i
  check_count scale "$wanted"
  if k8_runs; then scale_store "$wanted"; return; fi
  if containers_run; then scale_containers "$wanted"; return; fi
  take_lock
  archive_removed_nodes
  mapfile -t ids < <(known_nodes)
  for i in "${ids[@]}"; do
    node_pid "$i" >/dev/null || die "node $i is not running, and data can't move without it; run: ./dev start $i"
  done
  # Finish an interrupted `./dev scale` first.
  wait_moved
  mapfile -t ids < <(known_nodes)
  if ((wanted > ${#ids[@]})); then
    last=$(printf '%s\n' "$state"/{node,left}-* | sed 's/.*-//' | sort -n | tail -n 1)
    mapfile -t new < <(seq $((last + 1)) $((last + wanted - ${#ids[@]})))
    check_ports "${new[@]}"
    start_nodes "$wanted" "${new[@]}"
    begin=$SECONDS
    while list=$(members) && grep -q '"standing":"joining"' <<<"$list"; do
      ((SECONDS - begin <= ready_timeout_s)) || die "the cluster has not accepted all of the nodes ${new[*]}; see ./dev status"
      sleep 0.2
    done
  elif ((wanted < ${#ids[@]})); then
    step "moving all data off node(s) ${ids[*]:wanted}, then removing them"
    MKS_ADDR=$(addresses) bounded "$command_timeout" "$mks" node leave "${ids[@]:wanted}" >&2 || die "the cluster refused to remove them; see above"
  fi
  wait_moved
  note "the data is now on the nodes $(known_nodes | tr '\n' ' ')"
}
