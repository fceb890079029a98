{{- if not .Values.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "labels" . }}
  # The volumes stay, too.
  annotations: { helm.sh/resource-policy: keep }
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace .Release.Name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  WATERTABLE_CLUSTER_SECRET: {{ randAlphaNum 64 | b64enc }}
  WATERTABLE_ACCESS_KEY: {{ printf "admin:%s" (randAlphaNum 40) | b64enc }}
  {{- end }}
{{- end }}
