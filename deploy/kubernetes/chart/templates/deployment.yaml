apiVersion: apps/v1
kind: Deployment
metadata: {name: mks-operator, namespace: {{ .Release.Namespace }}}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {app.kubernetes.io/name: mks-operator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mks-operator}
    spec:
      serviceAccountName: mks-operator
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: {{ .Values.image | default (printf "localhost/mks-operator:%s" .Chart.AppVersion) }}
          args:
            - --listen=[::]:8080
            - --log-level={{ .Values.logLevel }}
            {{- with .Values.defaultImage }}
            - --default-image={{ . }}
            {{- end }}
            {{- if regexMatch "^[0-9]" (toString .Values.fsGroup) }}
            - --fs-group={{ int64 .Values.fsGroup }}
            {{- end }}
            {{- with .Values.namespaces }}
            - --namespaces={{ join "," . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          ports:
            - {name: http, containerPort: 8080}
          livenessProbe:
            httpGet: {path: /health, port: http}
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The operator writes private keys here during a reconcile pass.
        - {name: tmp, emptyDir: {medium: Memory}}
