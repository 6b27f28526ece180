{{- define "statehouse.labels" -}}
app.kubernetes.io/name: statehouse
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}
