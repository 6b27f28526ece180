# For clients: leads to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "statehouse.labels" . | nindent 4 }}
spec:
  selector: {{- include "statehouse.labels" . | nindent 4 }}
  ports:
    - {name: client, port: {{ .Values.ports.client }}}
    {{- with .Values.ports.etcd }}
    - {name: etcd, port: {{ . }}}
    {{- end }}
---
# Gives each pod its name. Pods must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "statehouse.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "statehouse.labels" . | nindent 4 }}
  ports:
    {{- range $name, $port := .Values.ports }}
    {{- if $port }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
    {{- end }}
{{- if .Values.ports.public }}
---
# The only Service that may face the internet.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-public
  labels: {{- include "statehouse.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.public.serviceAnnotations }}
spec:
  type: {{ .Values.public.serviceType }}
  {{- if ne .Values.public.serviceType "ClusterIP" }}
  # Keeps the callers' addresses, by which anonymous callers are limited.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {{- include "statehouse.labels" . | nindent 4 }}
  ports:
    - {name: public, port: {{ .Values.public.tlsSecret | empty | ternary 80 443 }}, targetPort: public}
{{- end }}
