{{/* The nodes' table [security], as JSON. */}}
{{- define "penstock.security" -}}
{{- $security := dict }}
{{- if include "penstock.secret" (dict "root" . "for" "clients") }}
{{- $_ := set $security "tls" (dict "certificate" "/etc/penstock/clients/tls.crt" "key" "/etc/penstock/clients/tls.key") }}
{{- end }}
{{- if include "penstock.secret" (dict "root" . "for" "nodes") }}
{{- $peers := dict "certificate" "/etc/penstock/nodes/tls.crt" "key" "/etc/penstock/nodes/tls.key" "ca" "/etc/penstock/nodes/ca.crt" }}
{{- $_ := set $security "peer_tls" (set $peers "names" (list (print "*." (include "penstock.domain" .)))) }}
{{- end }}
{{- mergeOverwrite $security (deepCopy (.Values.config.security | default dict)) | toJson }}
{{- end -}}

{{/* Not empty if, by this table [security], every client must show a certificate. */}}
{{- define "penstock.requiresCertificates" -}}
{{- if eq (dig "tls" "client_certificates" "" . | toString) "required" }}yes{{ end -}}
{{- end -}}

{{/* Not empty if, by this table [security], the nodes know who calls. */}}
{{- define "penstock.hasLogins" -}}
{{- if or (eq (toString .access_control) "on") (include "penstock.requiresCertificates" .) }}yes{{ end -}}
{{- end -}}

{{/* Not empty if a table [security] has logins, and its port for peers is a way around them. */}}
{{- define "penstock.peersBypassLogins" -}}
{{- $hasPeerTls := and .peer_tls (eq (.peer_tls.mode | default "required") "required") }}
{{- if and (include "penstock.hasLogins" .) (not $hasPeerTls) }}yes{{ end -}}
{{- end -}}

{{/* Refuses a table [security] with which a node would not open its ports to the pods' network. */}}
{{- define "penstock.checkSecurity" -}}
{{- $lacks := list }}
{{- if not .tls }}
{{- $lacks = append $lacks "set tls.clients" }}
{{- else if .tls.plaintext }}
{{- $lacks = append $lacks "remove config.security.tls.plaintext" }}
{{- end }}
{{- if not .peer_tls }}
{{- $lacks = append $lacks "set tls.nodes" }}
{{- else if ne (.peer_tls.mode | default "required") "required" }}
{{- $lacks = append $lacks "remove config.security.peer_tls.mode" }}
{{- end }}
{{- if not (include "penstock.hasLogins" .) }}
{{- $lacks = append $lacks "set config.security.access_control to \"on\"" }}
{{- end }}
{{- if not (kindIs "bool" (dig "allow_insecure_listen" false .)) }}
{{- fail "config.security.allow_insecure_listen is true or false, without quotes" }}
{{- end }}
{{- if and $lacks (not .allow_insecure_listen) }}
{{- $policy := include "penstock.peersBypassLogins" . | empty | ternary "" ". The chart then adds a NetworkPolicy that admits all pods to the ports for clients: if you have a policy of your own, also add --set networkPolicy.enabled=false" }}
{{- fail (printf "the nodes would be open to every pod that reaches them: %s. See docs/operations/kubernetes.md. Or, on a network that you trust, add --set config.security.allow_insecure_listen=true%s" (join ", " $lacks) $policy) }}
{{- end }}
{{- end -}}
