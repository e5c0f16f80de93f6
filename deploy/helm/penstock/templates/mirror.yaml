{{- $mirror := .Values.mirror | default dict }}
{{- if $mirror.enabled }}
{{- if eq (empty $mirror.fromKafka) (empty $mirror.from) }}
{{- fail "a mirror needs one source: set either mirror.fromKafka or mirror.from" }}
{{- end }}
{{- $tls := include "penstock.secret" (dict "root" . "for" "clients") }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" "-mirror") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate} # of two mirrors, the later one takes all topics
  selector:
    matchLabels: {{- include "penstock.mirrorSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "penstock.mirrorSelector" . | fromYaml) (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "penstock.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with include "penstock.account" . }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      containers:
        - name: mirror
          {{- include "penstock.container" . | nindent 10 }}
          command: [python, /opt/penstock/container.py, mirror]
          {{- with $mirror.options }}
          args:
            {{- range . }}
            - {{ kindIs "string" . | ternary . (int64 .) | quote }}
            {{- end }}
          {{- end }}
          env:
            {{- include "penstock.login" (dict "root" . "tokenSecret" $mirror.tokenSecret) | nindent 12 }}
            {{- if $mirror.fromKafka }}
            - name: PENSTOCK_MIRROR_FROM_KAFKA
              value: {{ $mirror.fromKafka | quote }}
            {{- if $mirror.sourceSecret }}
            - name: PENSTOCK_MIRROR_COMMAND_CONFIG
              value: /etc/penstock/source/kafka.properties
            {{- end }}
            {{- else }}
            - name: PENSTOCK_MIRROR_FROM
              value: {{ $mirror.from | quote }}
            {{- with $mirror.sourceSecret }}
            - name: PENSTOCK_MIRROR_FROM_TLS_CA
              value: /etc/penstock/source/ca.crt
            - name: PENSTOCK_MIRROR_FROM_TOKEN
              valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: token, optional: true}}
            {{- end }}
            {{- end }}
            {{- with $mirror.schemaRegistry }}
            - name: PENSTOCK_MIRROR_SCHEMA_REGISTRY
              value: {{ . | quote }}
            {{- end }}
            {{- with $mirror.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $mirror.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $tls }}
            - {name: clients, mountPath: /etc/penstock/clients}
            {{- end }}
            {{- if $mirror.sourceSecret }}
            - {name: source, mountPath: /etc/penstock/source}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with $tls }}
        # Without the nodes' key.
        - {name: clients, secret: {secretName: {{ . | quote }}, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
        {{- with $mirror.sourceSecret }}
        - {name: source, secret: {secretName: {{ . | quote }}}}
        {{- end }}
{{- end }}
