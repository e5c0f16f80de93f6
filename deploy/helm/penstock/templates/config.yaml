{{- $name := include "penstock.name" . }}
{{- /* Not part of the configuration, so that neither the time nor more replicas restart a pod. */}}
{{- $founding := print $name "-founding" }}
{{- $until := .Values.newClusterUntil }}
{{- if not $until }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $founding }}
{{- $until = .data.until }}
{{- else }}
{{- if .Release.IsInstall }}
{{- $until = dateInZone "2006-01-02T15:04:05Z" (now | dateModify "+1h") "UTC" }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" "-founding") | nindent 2 }}
data:
  until: {{ $until | quote }}
  {{- $others := list }}
  {{- range untilStep (int (add1 .Values.voters)) (int (add1 .Values.replicas)) 1 }}
  {{- $others = append $others (printf "%d=%s-%d.%s:9093" . $name . (include "penstock.domain" $)) }}
  {{- end }}
  nonVoters: {{ join "," $others | quote }}
