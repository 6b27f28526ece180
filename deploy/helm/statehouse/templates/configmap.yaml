apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "statehouse.labels" . | nindent 4 }}
data:
  statehouse.toml: {{ .Values.config | quote }}
  start.sh: | {{- .Files.Get "start.sh" | nindent 4 }}
