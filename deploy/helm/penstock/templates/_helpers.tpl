{{/* `helm upgrade --reuse-values` does not read values.yaml. So a value that an older chart lacks may be absent, and its
default is repeated where it is used. */}}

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

{{/* The metadata of a resource. Its name is the release's with `suffix`. It may have `labels` and `annotations`. */}}
{{- define "penstock.metadata" -}}
{{- $values := .root.Values -}}
name: {{ include "penstock.name" .root }}{{ .suffix }}
labels: {{- merge (include "penstock.labels" .root | fromYaml) (.labels | default dict) ($values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with merge dict (.annotations | default dict) ($values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Not empty if Helm can look into the cluster. `helm template` and Argo CD cannot. */}}
{{- define "penstock.online" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}yes{{ end -}}
{{- end -}}

{{/* The first map with the keys of the second. A null removes a key. */}}
{{- define "penstock.override" -}}
{{- $result := first . }}
{{- range $key, $value := last . }}
{{- $_ := set $result $key $value }}
{{- if kindIs "invalid" $value }}
{{- $_ := unset $result $key }}
{{- end }}
{{- end }}
{{- toYaml $result }}
{{- end -}}

{{/* What the pods of nodes, mirror, backup and check have in common. */}}
{{- define "penstock.pod" -}}
enableServiceLinks: false
{{- $security := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
securityContext: {{- include "penstock.override" (list $security .Values.podSecurityContext) | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end -}}

{{/* What their containers have in common. */}}
{{- define "penstock.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{- include "penstock.override" (list $security .Values.securityContext) | nindent 2 }}
{{- end -}}

{{- define "penstock.clusterId" -}}
{{ .Values.clusterId | default (printf "%s-%s" .Release.Namespace (include "penstock.name" .)) }}
{{- end -}}

{{/* The `secret` to take a token from. Empty if the user's own `env` has the `variable` or its file: these come first,
and a client refuses a token together with a file. */}}
{{- define "penstock.unlessOwnToken" -}}
{{- $secret := .secret | default "" }}
{{- $variable := .variable | default "PENSTOCK_TOKEN" }}
{{- range .env }}
{{- if has .name (list $variable (print $variable "_FILE")) }}
{{- $secret = "" }}
{{- end }}
{{- end }}
{{- $secret }}
{{- end -}}

{{/* The token of a `secret` as a file. Kubernetes renews such a file, but no variable and no `subPath`. */}}
{{- define "penstock.tokenVolume" -}}
- {name: penstock-login, secret: {secretName: {{ .secret | quote }}, items: [{key: token, path: token}], optional: {{ .optional | default false }}}}
{{- end -}}

{{- define "penstock.tokenMount" -}}
- {name: penstock-login, mountPath: /etc/penstock/login}
{{- end -}}

{{/* The variables with which mirror and backup reach this cluster, as the user of `tokenSecret`. */}}
{{- define "penstock.login" -}}
{{- $name := include "penstock.name" .root -}}
- name: PENSTOCK_BOOTSTRAP
  value: {{ $name }}:9092
- name: PENSTOCK_CLUSTER_ID
  value: {{ include "penstock.clusterId" .root | quote }}
{{- if include "penstock.secret" (dict "root" .root "for" "clients") }}
- name: PENSTOCK_TLS_CA
  value: /etc/penstock/clients/ca.crt
{{- end }}
{{- if .tokenSecret }}
- name: PENSTOCK_TOKEN_FILE
  value: /etc/penstock/login/token
{{- end }}
{{- end -}}

{{/* The cluster's id in a list of variables, where the last one counts. Empty: it is not written there. */}}
{{- define "penstock.clusterIdIn" -}}
{{- $id := "" }}
{{- range . }}
{{- if eq .name "PENSTOCK_CLUSTER_ID" }}
{{- $id = .value | default "" }}
{{- end }}
{{- end }}
{{- $id }}
{{- end -}}

{{/* The id that the nodes get, whose own `env` may replace the chart's. */}}
{{- define "penstock.clusterIdOfNodes" -}}
{{- $own := dict "name" "PENSTOCK_CLUSTER_ID" "value" (include "penstock.clusterId" .) }}
{{- include "penstock.clusterIdIn" (prepend (.Values.env | default list) $own) }}
{{- end -}}

{{/* The service account of nodes, mirror and backup. Empty: the namespace's default. */}}
{{- define "penstock.account" -}}
{{- with .Values.serviceAccount }}{{ .name | default (.create | default false | ternary (include "penstock.name" $) "") }}{{ end -}}
{{- end -}}

{{/* The secret with the first administrator's token. It need not exist once the cluster is founded. */}}
{{- define "penstock.administratorSecret" -}}
{{- if .Values.administrator }}{{ .Values.administratorSecret | default (print (include "penstock.name" .) "-administrator") }}{{ end -}}
{{- end -}}

{{/* The secret with the token of the chart's hooks. Clients send a token only over TLS. */}}
{{- define "penstock.tokenSecret" -}}
{{- if .Values.restart.tokenSecret -}}
{{ .Values.restart.tokenSecret }}
{{- else if include "penstock.secret" (dict "root" . "for" "clients") -}}
{{ include "penstock.administratorSecret" . }}
{{- end -}}
{{- end -}}

{{/* What a size such as 1.5Ti is in bytes. */}}
{{- define "penstock.bytes" -}}
{{- $unit := regexFind "[mkKMGTPEi]*$" . }}
{{- $bytes := trimSuffix $unit . | float64 }}
{{- range until (get (dict "K" 1 "k" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trimSuffix "i" $unit) | int) }}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) }}
{{- end }}
{{- eq $unit "m" | ternary (divf $bytes 1000) $bytes | int64 }}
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
