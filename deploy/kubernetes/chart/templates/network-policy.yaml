{{- if .Values.networkPolicy.enabled }}
{{- if not .Values.stores }}
{{- fail "networkPolicy.enabled would protect no store. List the stores in `stores`" }}
{{- end }}
{{- range .Values.stores }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ .name }}, namespace: {{ .namespace }}}
spec:
  podSelector:
    matchLabels: {cache.andrewdelph.com/store: {{ .name }}}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {matchLabels: {cache.andrewdelph.com/store: {{ .name }}}}}]
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ $.Release.Namespace }}}}
          podSelector: {matchLabels: {app.kubernetes.io/name: mks-operator}}
        - podSelector: {matchLabels: {cache.andrewdelph.com/restores: {{ .name }}}}
        {{- range $.Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
      ports: [{port: grpc}, {port: http}]
{{- end }}
{{- end }}
