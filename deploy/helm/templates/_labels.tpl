{{- define "labels" -}}
{ app.kubernetes.io/name: watertable, app.kubernetes.io/instance: {{ .Release.Name | quote }} }
{{- end }}
