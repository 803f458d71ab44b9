# The operator's image. Empty: localhost/mks-operator with the version of this chart.
image: ""
# For the operator's image. A store names its own in `podTemplate`.
imagePullSecrets: []
# The image of a new store that names none. Empty: localhost/mks with the version of the operator.
defaultImage: ""
# One replica acts, and the others wait.
replicas: 1
# The namespaces whose stores the operator manages. Empty: all.
namespaces: []
# Read the zones of Kubernetes nodes, so that replicas are placed in different zones. This needs a ClusterRole.
zones: true
# The group that owns the volumes and Secrets of a store's pods. Set it to null on OpenShift.
fsGroup: 65532
logLevel: info
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 256Mi}
# Add the Namespace itself, for `helm template`.
createNamespace: false
# Only one release can own the CRD. Turn this off in further releases, and give each its own `namespaces`.
crds: {enabled: true}

# The stores that the options below are for: [{namespace: shop, name: store}]. Add `tls: false` for `security: None`.
stores: []
# `serviceMonitor` and `alerts` need the Prometheus Operator. Set `labels` to those that your Prometheus selects.
serviceMonitor: {enabled: false, labels: {}}
alerts: {enabled: false, labels: {}}
# Only a store's own pods reach its peer port. `clients` are the peers of a NetworkPolicy that may reach gRPC and HTTP
# besides the operator and its Jobs; include Prometheus. The default is all pods of the store's namespace.
networkPolicy:
  enabled: false
  clients: [{podSelector: {}}]
