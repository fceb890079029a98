{{- $domain := printf "%s-nodes.%s.svc:8000" .Release.Name .Release.Namespace }}
{{- /* With --reuse-values, the values that an earlier version of the chart did not have are missing. */}}
{{- $archive := .Values.archive | default dict }}
{{- $antiAffinity := .Values.antiAffinity | default "required" }}
{{- if not (has $antiAffinity (list "required" "preferred")) }}
{{- fail (printf "antiAffinity is %v, but must be required or preferred" $antiAffinity) }}
{{- end }}
{{- if and $archive.location $archive.claim }}
{{- fail "set only one of archive.location and archive.claim" }}
{{- end }}
{{- /* With parallel pods, Kubernetes stops the last pod of an upgrade even if another one is down. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and .Release.IsUpgrade $running (not .Values.manualRestarts) }}
{{- $ready := dig "status" "readyReplicas" 0 $running | int }}
{{- if lt $ready (min $running.spec.replicas .Values.replicas | int) }}
{{- fail (printf "only %d of %v pods are ready, and an upgrade would stop another one. Wait for them, or set manualRestarts=true" $ready $running.spec.replicas) }}
{{- end }}
{{- end }}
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
  {{- if .Values.manualRestarts }}
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  {{- end }}
  # Time for leaders and clients to return before an upgrade stops the next one.
  minReadySeconds: 30
  selector:
    matchLabels: {{ include "labels" . }}
  template:
    metadata:
      labels: {{ include "labels" . }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- with include "serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node finishes the calls of functions, and one may take 15 minutes.
      terminationGracePeriodSeconds: 960
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      {{- if eq $antiAffinity "required" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "labels" . }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "labels" . }}
        {{- if .Values.zones }}
        - maxSkew: 1
          # With fewer zones, one of them would hold a majority.
          minDomains: 3
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "labels" . }}
        {{- end }}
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
            {{- if .Values.zones }}
            - --zone=$(ZONE)
            {{- end }}
            {{- if $archive.claim }}
            - --archive=/var/backups/watertable
            {{- end }}
            {{- with $archive.location }}
            - {{ printf "--archive=%s" . | quote }}
            {{- end }}
            {{- with $archive.key }}
            - {{ printf "--archive-key=%s" . | quote }}
            {{- end }}
            {{- range $name, $value := $archive.s3 }}
            {{- if $value }}
            - {{ printf "--s3-%s=%s" $name $value | quote }}
            {{- end }}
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
            {{- if .Values.zones }}
            # Kubernetes copies this label from the machine to the pod. Before version 1.35, the variable is empty: no zone.
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          envFrom:
            - secretRef: { name: {{ .Values.existingSecret | default .Release.Name }} }
          ports: [{ name: api, containerPort: 8000 }]
          # Upgrades and drains stop the next pod once this one is ready, so its replicas must have caught up by then.
          # On an empty volume, it must have taken over the replicas of its predecessor.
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
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /etc/tls, readOnly: true }
            {{- end }}
            {{- if $archive.claim }}
            - { name: archive, mountPath: /var/backups/watertable }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      {{- if or .Values.tlsSecret $archive.claim .Values.extraVolumes }}
      volumes:
        {{- with .Values.tlsSecret }}
        - { name: tls, secret: { secretName: {{ . }} } }
        {{- end }}
        {{- with $archive.claim }}
        - { name: archive, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
