{{- $monitor := .Values.serviceMonitor | default dict }}
{{- if $monitor.enabled }}
{{- $name := include "penstock.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" "" "labels" $monitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "penstock.selector" . | nindent 6 }}
  endpoints:
    - port: metrics # only the Service of the nodes has it
      {{- with $monitor.interval }}
      interval: {{ . | quote }}
      {{- end }}
      {{- $tls := $monitor.tlsConfig | default dict }}
      {{- with include "penstock.secret" (dict "root" . "for" "clients") }}
      {{- $own := dict "ca" (dict "secret" (dict "name" . "key" "ca.crt")) "serverName" (print $name "-1." (include "penstock.domain" $)) }}
      scheme: https
      tlsConfig: {{- include "penstock.override" (list $own $tls) | nindent 8 }}
      {{- end }}
      {{- $security := include "penstock.security" . | fromJson }}
      {{- if or $security.require_login (not (or $security.allow_insecure_listen (include "penstock.requiresCertificates" $security))) }}
      {{- with $monitor.tokenSecret | default .Values.restart.tokenSecret }}
      authorization: {credentials: {name: {{ . | quote }}, key: token}}
      {{- else }}
      {{- if not (hasKey $tls "cert") }}
      {{- fail "Prometheus needs a token of a user who may DESCRIBE the cluster: set serviceMonitor.tokenSecret" }}
      {{- end }}
      {{- end }}
      {{- end }}
      relabelings:
        # The alerts and the dashboard tell clusters apart by a job that begins with `penstock`.
        - {action: replace, targetLabel: job, replacement: penstock-{{ .Release.Namespace }}-{{ .Release.Name }}}
        {{- with $monitor.relabelings }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
