apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "statehouse.labels" . | nindent 4 }}
data:
  statehouse.toml: {{ .Values.config | quote }}
  {{- range list "start.sh" "found.sh" "pods.sh" }}
  {{ . }}: | {{- $.Files.Get . | nindent 4 }}
  {{- end }}
