# Three nodes without the operator. Do not change `replicas`: the number of a node can't be used twice.
# docs/operations/kubernetes.md has the commands that create its Secrets.
apiVersion: v1
kind: Service
metadata: {name: store}
spec:
  selector: {app: store}
  ports: [{name: grpc, port: 7400}, {name: http, port: 7402}]
---
# The name and the IP of a Service outlive its pod, so a restart never waits for DNS caches.
apiVersion: v1
kind: Service
metadata: {name: store-1}
spec:
  selector: {statefulset.kubernetes.io/pod-name: store-1}
  publishNotReadyAddresses: true
  ports: [{name: grpc, port: 7400}, {name: peer, port: 7401}, {name: gossip, port: 7401, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: store-2}
spec:
  selector: {statefulset.kubernetes.io/pod-name: store-2}
  publishNotReadyAddresses: true
  ports: [{name: grpc, port: 7400}, {name: peer, port: 7401}, {name: gossip, port: 7401, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: store-3}
spec:
  selector: {statefulset.kubernetes.io/pod-name: store-3}
  publishNotReadyAddresses: true
  ports: [{name: grpc, port: 7400}, {name: peer, port: 7401}, {name: gossip, port: 7401, protocol: UDP}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: store}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  serviceName: store
  replicas: 3
  ordinals: {start: 1}
  # No node is ready before three have joined.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: store}}
      containers:
        - name: mks
          image: localhost/mks:0.5.0
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - name: MKS_NODE__ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: MKS_NODE__DRAIN_MS, value: "3000"}
            - {name: MKS_LISTEN__ADVERTISE, value: store-$(MKS_NODE__ID).$(NAMESPACE).svc}
            - {name: MKS_CLUSTER__KEY_FILE, value: /etc/mks/node-$(MKS_NODE__ID)/cluster.key}
            - {name: MKS_CLUSTER__BOOTSTRAP_NODE, value: "1"}
            - {name: MKS_CLUSTER__INITIAL_NODES, value: "3"}
            - {name: MKS_CLUSTER__JOIN, value: "store-1:7401,store-2:7401,store-3:7401"}
            - {name: MKS_CLUSTER__INSPECT_COMMAND, value: "kubectl -n $(NAMESPACE) describe pod store-{node}"}
            - {name: MKS_TLS__CA, value: /etc/mks/node-$(MKS_NODE__ID)/ca.crt}
            - {name: MKS_TLS__CERT, value: /etc/mks/node-$(MKS_NODE__ID)/tls.crt}
            - {name: MKS_TLS__KEY, value: /etc/mks/node-$(MKS_NODE__ID)/tls.key}
            - {name: MKS_SECURITY__USERS, value: "true"}
            # For `kubectl exec POD -- mks ...`.
            - {name: MKS_CERTS, value: /etc/mks/admin}
          readinessProbe: {httpGet: {path: /ready, port: 7402}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 2}
          resources:
            requests: {cpu: 100m, memory: 512Mi}
            limits: {memory: 512Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/mks}
            # With `subPathExpr`, a pod would see only its own certificate, but never a renewed one.
            - {name: node-1, mountPath: /etc/mks/node-1}
            - {name: node-2, mountPath: /etc/mks/node-2}
            - {name: node-3, mountPath: /etc/mks/node-3}
            - {name: admin, mountPath: /etc/mks/admin}
      volumes:
        # 288 is mode 0440.
        - {name: node-1, secret: {secretName: store-node-1, defaultMode: 288}}
        - {name: node-2, secret: {secretName: store-node-2, defaultMode: 288}}
        - {name: node-3, secret: {secretName: store-node-3, defaultMode: 288}}
        - {name: admin, secret: {secretName: store-admin, defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
