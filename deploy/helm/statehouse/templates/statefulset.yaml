{{- $scheme := and .Values.insecure (empty .Values.tlsSecret) | ternary "HTTP" "HTTPS" -}}
{{- $service := printf "%s.%s" .Release.Name .Release.Namespace -}}
{{- $repository := required "set image.repository to where you pushed the image" .Values.image.repository -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "statehouse.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # No pod is ready without a majority, so none may wait for another. Updates still go pod by pod.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "statehouse.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "statehouse.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ .Values.config | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.spread }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "statehouse.labels" . | nindent 18 }}
      {{- end }}
      {{- if .Values.zones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "statehouse.labels" . | nindent 14 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: statehouse
          image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          command:
            - sh
            - /etc/statehouse/start.sh
            - statehouse
            - serve
            - --config=/etc/statehouse/statehouse.toml
            - --data-dir=$(DATA_DIR)
            - --name=$(POD_NAME)
            - --advertise=$(POD_NAME).$(DOMAIN)
            - --client=$(LISTEN_HOST):$(CLIENT_PORT)
            - --peer=$(LISTEN_HOST):{{ .Values.ports.peer }}
            - --http=$(LISTEN_HOST):{{ .Values.ports.http }}
            - --hosts={{ .Release.Name }},{{ $service }},{{ $service }}.svc,{{ $service }}.svc.{{ .Values.clusterDomain }}
            {{- range .Values.hosts }}
            - "--hosts={{ . }}"
            {{- end }}
            {{- if .Values.insecure }}
            - --insecure
            {{- end }}
            {{- if .Values.zones }}
            - --zone=$(ZONE)
            {{- end }}
            {{- if .Values.backupKeySecret }}
            - --backup-key-file=/etc/statehouse-backup/key
            {{- end }}
            {{- with .Values.ports.etcd }}
            - --etcd=$(LISTEN_HOST):{{ . }}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - --cert=/etc/statehouse-tls/tls.crt
            - --key=/etc/statehouse-tls/tls.key
            - --peer-ca=/etc/statehouse-tls/ca.crt
            {{- end }}
            {{- if .Values.ports.public }}
            - --public=$(LISTEN_HOST):{{ .Values.ports.public }}
            {{- if .Values.public.tlsSecret }}
            - --public-cert=/etc/statehouse-public/tls.crt
            - --public-key=/etc/statehouse-public/tls.key
            {{- else if not .Values.public.trustedProxies }}
            {{- fail "ports.public would send tokens without TLS: set public.tlsSecret or public.trustedProxies" }}
            {{- end }}
            {{- with .Values.public.trustedProxies }}
            - "--trusted-proxies={{ join "," . }}"
            {{- end }}
            {{- else if or .Values.public.tlsSecret .Values.public.trustedProxies }}
            {{- fail "the values of `public` need a port: set ports.public" }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- if .Values.zones }}
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- end }}
            - {name: DOMAIN, value: "{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}"}
            - {name: REPLICAS, value: "{{ .Values.replicas }}"}
            # The node must own its directory, and the volume itself belongs to root.
            - {name: DATA_DIR, value: /var/lib/statehouse/data}
            - {name: LISTEN_HOST, value: "{{ .Values.listenHost }}"}
            - {name: CLIENT_PORT, value: "{{ .Values.ports.client }}"}
            - {name: JOIN_SECRET, value: "{{ .Release.Name }}-join"}
            {{- if .Values.insecure }}
            - {name: INSECURE, value: "true"}
            {{- end }}
            {{- range $name, $value := .Values.restore }}
            {{- if not (has $name (list "from" "cluster" "id" "to" "keySecret")) }}
            {{- fail (printf "restore.%s is unknown: use from, cluster, id, to or keySecret" $name) }}
            {{- else if and $value (not (kindIs "string" $value)) }}
            {{- fail (printf "restore.%s was read as a number: put it in quotes, or use --set-string" $name) }}
            {{- else if and $value (not $.Values.restore.from) }}
            {{- fail (printf "restore.%s needs restore.from" $name) }}
            {{- else if and $value (eq $name "keySecret") }}
            - {name: RESTORE_KEY_FILE, value: /etc/statehouse-restore/key}
            {{- else if $value }}
            - {name: RESTORE_{{ upper $name }}, value: {{ quote $value }}}
            {{- end }}
            {{- end }}
            # For `kubectl exec`.
            - {name: STATEHOUSE_ENDPOINTS, value: "$(POD_NAME).$(DOMAIN):$(CLIENT_PORT)"}
            {{- if not .Values.insecure }}
            - {name: STATEHOUSE_TOKEN_FILE, value: "$(DATA_DIR)/admin-token"}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - {name: STATEHOUSE_CA, value: /etc/statehouse-tls/ca.crt}
            {{- end }}
          {{- with .Values.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            {{- range $name, $port := .Values.ports }}
            {{- if $port }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            {{- end }}
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: {{ div .Values.startupSeconds 5 | max 1 }}
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/statehouse}
            - {name: config, mountPath: /etc/statehouse}
            - {name: tmp, mountPath: /tmp}
            - {name: join, mountPath: /etc/statehouse-join}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /etc/statehouse-tls}
            {{- end }}
            {{- if .Values.public.tlsSecret }}
            - {name: public, mountPath: /etc/statehouse-public}
            {{- end }}
            {{- if .Values.backupKeySecret }}
            - {name: backup-key, mountPath: /etc/statehouse-backup}
            {{- end }}
            {{- if .Values.restore.keySecret }}
            - {name: restore-key, mountPath: /etc/statehouse-restore}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ .Release.Name }}}}
        - {name: tmp, emptyDir: {}}
        - {name: join, secret: {secretName: {{ .Release.Name }}-join, optional: true, defaultMode: 0440}}
        {{- with .Values.tlsSecret }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.public.tlsSecret }}
        - {name: public, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.backupKeySecret }}
        - {name: backup-key, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.restore.keySecret }}
        - {name: restore-key, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
