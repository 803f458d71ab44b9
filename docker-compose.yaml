# Three nodes, a proxy and Prometheus on one machine. `./dev dc` builds the image and starts them.
# docs/operations/containers.md explains it.

x-node: &node
  image: ${MKS_IMAGE:-localhost/mks:0.5.0}
  read_only: true
  # `mks config check` and `mks plugin check` compile components in /tmp.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges"]
  stop_grace_period: 30s

x-settings: &settings
  MKS_CLUSTER__KEY: ${CLUSTER_KEY:?set CLUSTER_KEY to 64 random hex digits}
  MKS_CLUSTER__JOIN: store-1:7401,store-2:7401,store-3:7401
  MKS_CLUSTER__INITIAL_NODES: "3"
  MKS_CLUSTER__START_COMMAND: ${ENGINE:-docker} start mks-store-{node}
  # Longer than the proxy takes to notice that a node is no longer ready.
  MKS_NODE__DRAIN_MS: "3000"
  # Only this machine reaches the published ports.
  MKS_SECURITY__INSECURE: "true"

services:
  store-1:
    <<: *node
    container_name: mks-store-1
    command: [start, --id, "1", --advertise, store-1, --bootstrap]
    environment: *settings
    volumes: ["store-1:/var/lib/mks"]

  store-2:
    <<: *node
    container_name: mks-store-2
    command: [start, --id, "2", --advertise, store-2]
    environment: *settings
    volumes: ["store-2:/var/lib/mks"]

  store-3:
    <<: *node
    container_name: mks-store-3
    command: [start, --id, "3", --advertise, store-3]
    environment: *settings
    volumes: ["store-3:/var/lib/mks"]

  proxy:
    image: ${PROXY_IMAGE:-docker.io/library/haproxy:3.2-alpine}
    container_name: mks-proxy
    command: [haproxy, -W, -db, -f, /etc/mks/haproxy.cfg]
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:7400:7400"]
    volumes: ["${CONFIG_DIR:-./deploy/compose}:/etc/mks:ro"]

  prometheus:
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    container_name: mks-prometheus
    command: [--config.file=/etc/mks/prometheus.yml, --storage.tsdb.path=/prometheus]
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["${CONFIG_DIR:-./deploy/compose}:/etc/mks:ro", "./deploy/monitoring:/etc/mks-rules:ro"]

volumes:
  store-1:
  store-2:
  store-3:
