{{- define "penstock.name" -}}
{{- if contains .Chart.Name .Release.Name -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else -}}
{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 40 | trimSuffix "-" }}
{{- end -}}
{{- end -}}

{{- define "penstock.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* Another name, or the nodes' services and budget would count the mirror's pod. */}}
{{- define "penstock.mirrorSelector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-mirror
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "penstock.labels" -}}
{{ include "penstock.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* What follows a pod's name in its address. */}}
{{- define "penstock.domain" -}}
{{ include "penstock.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The secret with certificates `for` clients or nodes. Empty: no TLS there. */}}
{{- define "penstock.secret" -}}
{{- $certificate := get .root.Values.tls .for -}}
{{- if $certificate.secret -}}
{{ $certificate.secret }}
{{- else if $certificate.issuer.name -}}
{{ include "penstock.name" .root }}-{{ .for }}-tls
{{- end -}}
{{- end -}}

{{/* The keys of a table of TOML, and the tables in it. JSON's texts, numbers and lists are TOML, too. */}}
{{- define "penstock.toml" }}

[{{ .path }}]
{{- range $key, $value := .table }}
{{- if not (kindIs "map" $value) }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- $path := .path }}
{{- range $key, $value := .table }}
{{- if kindIs "map" $value }}
{{- include "penstock.toml" (dict "path" (printf "%s.%s" $path $key) "table" $value) }}
{{- end }}
{{- end }}
{{- end -}}
