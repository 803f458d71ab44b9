#!/usr/bin/env bash
# Sets up a podman of its own for a script in this directory, and shows the logs of its containers if the script fails.
# shellcheck source=tests/cluster/shell/common.sh
. "$(dirname "${BASH_SOURCE[0]}")/common.sh"

mount -t tmpfs tmpfs /run
mkdir networks
export CONTAINERS_CONF="$home/containers.conf" CONTAINERS_STORAGE_CONF="$home/storage.conf"
cat >containers.conf <<CONF
[network]
network_backend = "netavark"
network_config_dir = "$home/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
CONF
# The storage is in memory: vfs copies each image, and on a disk the nodes' fsyncs would wait for those copies.
printf '[storage]\ndriver = "vfs"\ngraphroot = "/run/images"\nrunroot = "/run/storage"\n' >storage.conf

# Makes the image localhost/$1 of the program $1. Further arguments go to podman import.
image_of() {
  local program file
  program=$(command -v "$1")
  install -D "$program" "$1/bin/$1"
  for file in $(ldd "$program" | grep -o '/[^ ]*'); do install -D "$file" "$1$file"; done
  tar -C "$1" -c . | podman import --quiet "${@:2}" - "localhost/$1" >/dev/null
}
image_of env
podman run --rm localhost/env env >probe 2>&1 || skip "podman can't run a container: $(tail -n 1 probe)"
# With Debian 12's netavark, the bridge can change its MAC address whenever a container starts or stops. Unless the
# kernel announces that, the other containers lose DNS until their ARP entries expire.
echo 1 >/proc/sys/net/ipv4/conf/all/arp_notify

show_logs() { for name in $(podman ps --all --format '{{.Names}}'); do echo "--- $name"; podman logs --tail 30 "$name"; done; }
trap '[ $? = 0 ] || show_logs >&2' EXIT
