{{- $domain := printf "%s-nodes.%s.svc:8000" .Release.Name .Release.Namespace }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "labels" . }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # After a restart of all, no node is ready before a majority runs.
  podManagementPolicy: Parallel
  # Time for leaders and clients to return before an upgrade stops the next one.
  minReadySeconds: 30
  selector:
    matchLabels: {{ include "labels" . }}
  template:
    metadata:
      labels: {{ include "labels" . }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "labels" . }}
      containers:
        - name: watertable
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          args:
            - serve
            - --listen=0.0.0.0:8000
            - --advertise=$(POD).{{ $domain }}
            - --data=/var/lib/watertable/data
            {{- range until (min 3 .Values.replicas | int) }}
            - --join={{ $.Release.Name }}-{{ . }}.{{ $domain }}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - --tls=/etc/tls/tls.crt
            - --tls-key=/etc/tls/tls.key
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- if .Values.cacheMib }}
            - { name: WATERTABLE_CACHE_MIB, value: {{ .Values.cacheMib | int | quote }} }
            {{- end }}
          envFrom:
            - secretRef: { name: {{ .Values.existingSecret | default .Release.Name }} }
          ports: [{ name: api, containerPort: 8000 }]
          # Upgrades and drains stop the next pod once this one is ready, so its replicas must have caught up by then.
          readinessProbe:
            httpGet: { path: "/ready?caught-up", port: api, scheme: {{ if .Values.tlsSecret }}HTTPS{{ else }}HTTP{{ end }} }
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 2
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/watertable }
      {{- with .Values.tlsSecret }}
            - { name: tls, mountPath: /etc/tls, readOnly: true }
      volumes:
        - { name: tls, secret: { secretName: {{ . }} } }
      {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
