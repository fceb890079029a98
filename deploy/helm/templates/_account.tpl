{{- /* Empty: the default account of the namespace. */ -}}
{{- define "serviceAccountName" -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{- if $account.name -}}
{{ $account.name }}
{{- else if $account.create -}}
{{ .Release.Name }}
{{- end -}}
{{- end }}
