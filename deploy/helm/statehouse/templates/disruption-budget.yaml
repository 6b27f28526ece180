apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "statehouse.labels" . | nindent 4 }}
spec:
  # A machine has three replicas by default, however many nodes there are.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "statehouse.labels" . | nindent 6 }}
