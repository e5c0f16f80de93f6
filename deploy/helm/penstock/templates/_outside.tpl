{{/* Access from outside, as YAML. It is empty without `outside.enabled`.

listeners  each with its `name`, its `key` in node.toml, the port to `listen` at, and the address to `advertise`
hosts      all names that clients use
port       the port of the one address for gRPC
services   each with `suffix`, `type`, `values`, `ports`, and the `id` of its node if it has only one
*/}}
{{- define "penstock.outside" -}}
{{- $outside := .Values.outside | default dict }}
{{- if $outside.enabled }}
{{- include "penstock.checkOutside" . }}
{{- $pods := $outside.pods | default dict }}
{{- $ingress := $outside.ingress | default dict }}
{{- $type := $outside.type | default "LoadBalancer" }}
{{- $grpc := dict "name" "grpc" "key" "client" "listen" 9194 "port" ($outside.port | default 9094 | int) "nodePort" ($outside.nodePort | default 30094 | int) "first" ($pods.firstNodePort | default 30401 | int) }}
{{- $kafka := dict "name" "kafka" "key" "kafka" "listen" 9192 "port" ($outside.kafkaPort | default 9092 | int) "nodePort" ($outside.kafkaNodePort | default 30092 | int) "first" ($pods.firstKafkaNodePort | default 30201 | int) }}
{{- $listeners := $pods.enabled | default false | ternary (list $grpc $kafka) (list $grpc) }}
{{- $port := eq $type "NodePort" | ternary $grpc.nodePort $grpc.port }}
{{- if $ingress.enabled }}
{{- $port = $ingress.port | default 443 | int }}
{{- end }}
{{- $_ := set $grpc "advertise" (print $outside.host ":" $port) }}
{{- $hosts := list $outside.host }}
{{- $services := list (dict "suffix" "-outside" "type" $type "values" $outside "ports" $listeners) }}
{{- if $pods.enabled }}
{{- $podType := $pods.type | default $type }}
{{- $host := $pods.host | default $outside.host }}
{{- if and (ne $podType "NodePort") (not (contains "{id}" $host)) }}
{{- fail "each pod needs an address of its own: set outside.pods.host to a name with {id}, such as penstock-{id}.example.com, or outside.pods.type to NodePort" }}
{{- end }}
{{- range $listeners }}
{{- $own := eq $podType "NodePort" | ternary (printf "${PENSTOCK_NODE_ID+%d}" (sub .first 1)) .port }}
{{- $_ := set . "advertise" (print (replace "{id}" "${PENSTOCK_NODE_ID}" $host) ":" $own) }}
{{- end }}
{{- range $index := until (int .Values.replicas) }}
{{- $id := add1 $index | toString }}
{{- $ports := list }}
{{- range $listeners }}
{{- $ports = append $ports (set (deepCopy .) "nodePort" (add .first $index)) }}
{{- end }}
{{- $hosts = append $hosts (replace "{id}" $id $host) }}
{{- $values := merge (toJson $pods | replace "{id}" $id | fromJson) (pick $outside "loadBalancerSourceRanges" "loadBalancerClass" "externalTrafficPolicy") }}
{{- $services = append $services (dict "suffix" (print "-outside-" $id) "id" $id "type" $podType "values" $values "ports" $ports) }}
{{- end }}
{{- end }}
{{- toYaml (dict "listeners" $listeners "hosts" (uniq $hosts) "port" $port "services" $services) }}
{{- end }}
{{- end -}}

{{- define "penstock.checkOutside" -}}
{{- $outside := .Values.outside }}
{{- if not $outside.host }}
{{- fail "set outside.host to the name or IPv4 address that clients outside connect to" }}
{{- end }}
{{- $knowsUsers := include "penstock.hasLogins" (include "penstock.security" . | fromJson) }}
{{- $isEncrypted := include "penstock.secret" (dict "root" . "for" "clients") }}
{{- if not (or (and $knowsUsers $isEncrypted) $outside.allowInsecure) }}
{{- fail "whoever reaches outside.host could read and write everything: set tls.clients and config.security.access_control, or on a network that you trust outside.allowInsecure=true" }}
{{- end }}
{{- end -}}
