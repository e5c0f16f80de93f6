{{- $mirror := .Values.mirror | default dict }}
{{- if $mirror.enabled }}
{{- if eq (empty $mirror.fromKafka) (empty $mirror.from) }}
{{- fail "a mirror needs one source: set either mirror.fromKafka or mirror.from" }}
{{- end }}
{{- $tls := include "penstock.secret" (dict "root" . "for" "clients") }}
{{- $token := include "penstock.unlessOwnToken" (dict "secret" $mirror.tokenSecret "env" $mirror.env) }}
{{- $source := include "penstock.unlessOwnToken" (dict "secret" (and $mirror.from $mirror.sourceSecret) "env" $mirror.env "variable" "PENSTOCK_MIRROR_FROM_TOKEN") }}
{{- $options := $mirror.options | default list }}
{{- /* The source's secret need not have a token, and a client refuses a missing file. Unless the chart sees the token,
the container looks for it at its start, and the command line in the pod gets a variable. A source among the options
must not get this one's token. */}}
{{- $isReplaced := regexMatch "\"--from(-kafka)?[=\"]" (toJson $options) }}
{{- $inDoubt := and $source (not $isReplaced) (not (lookup "v1" "Secret" .Release.Namespace $source | dig "data" "token" "")) }}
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
          {{- if $inDoubt }}
          {{- $options = concat (list "--from-token-file" "/etc/penstock/source/token") $options }}
          command: [sh, -c, 'test -s "$2" || shift 2; exec python /opt/penstock/container.py mirror "$@"', sh]
          {{- else }}
          command: [python, /opt/penstock/container.py, mirror]
          {{- end }}
          {{- with $options }}
          args:
            {{- range . }}
            - {{ kindIs "string" . | ternary . (int64 .) | quote }}
            {{- end }}
          {{- end }}
          env:
            {{- include "penstock.login" (dict "root" . "tokenSecret" $token) | nindent 12 }}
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
            {{- if $mirror.sourceSecret }}
            - name: PENSTOCK_MIRROR_FROM_TLS_CA
              value: /etc/penstock/source/ca.crt
            {{- end }}
            {{- if $inDoubt }}
            - name: PENSTOCK_MIRROR_FROM_TOKEN
              valueFrom: {secretKeyRef: {name: {{ $source | quote }}, key: token, optional: true}}
            {{- else if $source }}
            - name: PENSTOCK_MIRROR_FROM_TOKEN_FILE
              value: /etc/penstock/source/token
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
            {{- if $token }}
            {{- include "penstock.tokenMount" . | nindent 12 }}
            {{- end }}
            {{- if $tls }}
            - {name: clients, mountPath: /etc/penstock/clients}
            {{- end }}
            {{- if $mirror.sourceSecret }}
            - {name: source, mountPath: /etc/penstock/source}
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
        {{- with $mirror.sourceSecret }}
        - {name: source, secret: {secretName: {{ . | quote }}}}
        {{- end }}
{{- end }}
