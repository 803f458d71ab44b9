{{- define "mks.binding" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ .kind }}Binding
metadata:
  name: {{ .name }}
  {{- with .namespace }}
  namespace: {{ . }}
  {{- end }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ .kind }}, name: {{ .name }}}
subjects: [{kind: ServiceAccount, name: mks-operator, namespace: {{ .home }}}]
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata: {name: mks-operator, namespace: {{ .Release.Namespace }}}
{{- $kind := ternary "ClusterRole" "Role" (empty .Values.namespaces) }}
{{- range .Values.namespaces | default (list "") }}
---
# The operator can delete neither volumes nor Secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: mks-operator
  {{- with . }}
  namespace: {{ . }}
  {{- end }}
rules:
  - {apiGroups: [cache.andrewdelph.com], resources: [mykeystores], verbs: [get, list, watch]}
  - {apiGroups: [cache.andrewdelph.com], resources: [mykeystores/status], verbs: [patch]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list, watch, create, update, delete]}
  - {apiGroups: [batch], resources: [jobs], verbs: [list, create, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, create, patch, delete]}
  - {apiGroups: [""], resources: [services], verbs: [list, create, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, create, patch]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, create, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
{{- include "mks.binding" (dict "kind" $kind "name" "mks-operator" "namespace" . "home" $.Release.Namespace) }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: mks-operator-lease, namespace: {{ .Release.Namespace }}}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [mks-operator], verbs: [get, update]}
{{- include "mks.binding" (dict "kind" "Role" "name" "mks-operator-lease" "namespace" .Release.Namespace "home" .Release.Namespace) }}
{{- if .Values.zones }}
{{- $name := printf "mks-operator-zones-%s" .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ $name }}}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
{{- include "mks.binding" (dict "kind" "ClusterRole" "name" $name "home" .Release.Namespace) }}
{{- end }}
