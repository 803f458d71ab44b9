{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: mks-operator
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson .Values.serviceMonitor.labels }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: mks-operator}
  podMetricsEndpoints: [{port: http}]
{{- range .Values.stores }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .name }}
  namespace: {{ .namespace }}
  labels: {{ toJson $.Values.serviceMonitor.labels }}
spec:
  # The alert rules expect the job "mks".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {cache.andrewdelph.com/store: {{ .name }}}
    matchExpressions: [{key: cache.andrewdelph.com/node, operator: Exists}]
  endpoints:
    - port: http
      {{- if dig "tls" true . }}
      scheme: https
      tlsConfig:
        serverName: {{ .name }}.{{ .namespace | default $.Release.Namespace }}.svc
        ca: {secret: {name: {{ .name }}-monitor, key: ca.crt}}
        cert: {secret: {name: {{ .name }}-monitor, key: tls.crt}}
        keySecret: {name: {{ .name }}-monitor, key: tls.key}
      {{- end }}
{{- end }}
{{- end }}
{{- if .Values.alerts.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: mks
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson .Values.alerts.labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | replace "by (job" "by (namespace, job" | nindent 2 }}
{{- end }}
