{{/* The configuration of all nodes. container.py of the image fills in the variables. */}}
{{- define "penstock.config" -}}
{{- if gt (int .Values.voters) (int .Values.replicas) }}
{{- fail (printf "voters is %d, but there are only %d replicas. To have fewer voters, run `penstock cluster remove-voter NODE --wait` for the last ones, then lower voters too" (int .Values.voters) (int .Values.replicas)) }}
{{- end }}
{{- $name := include "penstock.name" . }}
{{- $domain := include "penstock.domain" . }}
{{- $security := include "penstock.security" . | fromJson }}
{{- include "penstock.checkSecurity" $security -}}
node_id = ${PENSTOCK_NODE_ID}
data_dir = "/var/lib/penstock"
rack = "${PENSTOCK_RACK}"
{{- if include "penstock.namesMachines" . }}
machine = "${PENSTOCK_MACHINE}"
{{- end }}
{{- range $key, $value := omit .Values.config "kafka" "limits" "security" "topic_defaults" }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- $all := ternary "[::]" "0.0.0.0" (.Values.ipv6 | default false) }}

[listen]
kafka = "{{ $all }}:9092" # clients of all kinds begin here
client = "{{ $all }}:9094"
peer = "{{ $all }}:9093"
schemas = "{{ $all }}:8081"
metrics = "{{ $all }}:9464"
console = "{{ $all }}:8480"

[advertise]
kafka = "${PENSTOCK_HOST}:9092"
client = "${PENSTOCK_HOST}:9094"
peer = "${PENSTOCK_HOST}:9093"
{{- with (include "penstock.outside" . | fromYaml).listeners }}

[listeners.outside.listen]
{{- range . }}
{{ .key }} = "{{ $all }}:{{ .listen }}"
{{- end }}

[listeners.outside.advertise]
{{- range . }}
{{ .key }} = {{ .advertise | quote }}
{{- end }}
{{- end }}

[voters]
{{- range $id := untilStep 1 (int (add1 .Values.voters)) 1 }}
{{ $id }} = "{{ $name }}-{{ $id }}.{{ $domain }}:9093"
{{- end }}
{{- with (.Values.tier | default dict).location }}
{{- include "penstock.toml" (dict "path" "tier" "table" (dict "location" .)) }}
{{- end }}
{{- include "penstock.toml" (dict "path" "security" "table" $security) }}
{{- range $path := list "kafka" "limits" "topic_defaults" }}
{{- with get $.Values.config $path }}
{{- include "penstock.toml" (dict "path" $path "table" .) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Not empty if nodes name their machines. Unless the values say so, that does not begin while a release's pods share
one: the cluster would refuse topics with as many replicas as it has allowed so far. */}}
{{- define "penstock.namesMachines" -}}
{{- $name := include "penstock.name" . }}
{{- $does := .Values.machineFromHost }}
{{- if kindIs "invalid" $does }}
{{- $did := false }}
{{- $machines := list }}
{{- range until (int .Values.replicas) }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (print $name "-" (add1 .)) }}
{{- $did = or $did (dig "metadata" "annotations" "penstock/node.toml" "" $pod | contains "${PENSTOCK_MACHINE}") }}
{{- with dig "spec" "nodeName" "" $pod }}
{{- $machines = append $machines . }}
{{- end }}
{{- end }}
{{- $does = or $did (eq (len $machines) (len (uniq $machines))) }}
{{- end }}
{{- if $does }}yes{{ end -}}
{{- end -}}
