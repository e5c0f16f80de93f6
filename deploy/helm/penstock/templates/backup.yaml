{{- $backup := .Values.backup | default dict }}
{{- if $backup.enabled }}
{{- $location := (.Values.tier | default dict).location }}
{{- if not $location }}
{{- fail "the backup service writes to tier.location: set it" }}
{{- end }}
{{- /* With `env`, it may have a client certificate instead. */}}
{{- if and (eq (toString .Values.config.security.access_control) "on") (not $backup.tokenSecret) (not $backup.env) }}
{{- fail "with access control, the backup service needs an administrator's token: set backup.tokenSecret" }}
{{- end }}
{{- $tls := include "penstock.secret" (dict "root" . "for" "clients") }}
{{- $token := include "penstock.unlessOwnToken" (dict "secret" $backup.tokenSecret "env" $backup.env) }}
{{- $selector := dict "app.kubernetes.io/name" (print .Chart.Name "-backup") "app.kubernetes.io/instance" .Release.Name }}
apiVersion: apps/v1
# A Deployment would start a second pod while one that was deleted or evicted still runs.
kind: StatefulSet
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" "-backup") | nindent 2 }}
spec:
  replicas: 1
  serviceName: {{ include "penstock.name" . }}-backup
  podManagementPolicy: Parallel # an upgrade then also replaces a pod that cannot start, except in early releases of Kubernetes 1.35
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge dict $selector (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "penstock.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with $backup.serviceAccountName | default (include "penstock.account" .) }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      containers:
        - name: backup
          {{- include "penstock.container" . | nindent 10 }}
          {{- if $backup.paused }}
          # A container's first process ignores SIGTERM unless it has a handler.
          command: [python, -c, "import signal, sys; signal.signal(signal.SIGTERM, lambda *_: sys.exit()); signal.pause()"]
          {{- else }}
          command: [penstock, backup, create]
          args:
            - {{ $location | quote }}
            - --every={{ $backup.every | default "5m" }}
            - --keep={{ $backup.keep | default 3 | int64 }}
            {{- with hasKey $backup "keepHours" | ternary $backup.keepHours 24 | int64 }}
            - --keep-hours={{ . }}
            {{- end }}
            - --keep-days={{ hasKey $backup "keepDays" | ternary $backup.keepDays 14 | int64 }}
            {{- range $backup.options }}
            - {{ kindIs "string" . | ternary . (int64 .) | quote }}
            {{- end }}
          {{- end }}
          {{- with $backup.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ . | quote }}}
          {{- end }}
          env:
            {{- include "penstock.login" (dict "root" . "tokenSecret" $token) | nindent 12 }}
            {{- if and $token $backup.credentialsSecret }}
            - {name: PENSTOCK_TOKEN, value: ""} # tokenSecret comes before a token among the bucket's variables
            {{- end }}
            {{- with $backup.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- $resources := dict "requests" (dict "cpu" "500m" "memory" "512Mi") "limits" (dict "memory" "1Gi") }}
          resources: {{- $backup.resources | default $resources | toYaml | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $token }}
            {{- include "penstock.tokenMount" . | nindent 12 }}
            {{- end }}
            {{- if $tls }}
            - {name: clients, mountPath: /etc/penstock/clients}
            {{- end }}
            {{- with $backup.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with $token }}
        {{- include "penstock.tokenVolume" (dict "secret" .) | nindent 8 }}
        {{- end }}
        {{- with $tls }}
        # Without the nodes' key.
        - {name: clients, secret: {secretName: {{ . | quote }}, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
        {{- with $backup.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
