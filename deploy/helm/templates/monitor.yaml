{{- if (.Values.metrics).podMonitor }}
{{- $keySecret := required "metrics.podMonitor needs metrics.keySecret: the metrics are read with an access key" .Values.metrics.keySecret }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge (include "labels" . | fromYaml) (.Values.metrics.labels | default dict) | toJson }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{ include "labels" . }}
  podMetricsEndpoints:
    - port: api
      path: /metrics
      basicAuth:
        username: { name: {{ quote $keySecret }}, key: username }
        password: { name: {{ quote $keySecret }}, key: password }
      # A pod keeps its name when it is restarted, but not its IP address.
      relabelings:
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
      {{- if .Values.tlsSecret }}
      scheme: https
      {{- if .Values.metrics.tlsConfig }}
      tlsConfig: {{ toJson .Values.metrics.tlsConfig }}
      {{- else }}
      tlsConfig:
        serverName: {{ .Release.Name }}.{{ .Release.Namespace }}.svc
        ca: { secret: { name: {{ quote .Values.tlsSecret }}, key: ca.crt } }
      {{- end }}
      {{- end }}
{{- end }}
