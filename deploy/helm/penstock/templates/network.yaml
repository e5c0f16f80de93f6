{{- $policy := .Values.networkPolicy | default dict }}
{{- if dig "enabled" true $policy }}
{{- $name := include "penstock.name" . }}
{{- /* Policies add up. So a rule for all clients would undo another policy that keeps some of them out. */}}
{{- $allowsClients := $policy.allowClients }}
{{- if kindIs "invalid" $allowsClients }}
{{- $allowsClients = true }}
{{- $labels := include "penstock.podLabels" . | fromYaml }}
{{- range (lookup "networking.k8s.io/v1" "NetworkPolicy" .Release.Namespace "").items }}
{{- $selects := include "penstock.selects" (dict "selector" (.spec.podSelector | default dict) "labels" $labels) }}
{{- if and $selects (has "Ingress" .spec.policyTypes) (ne .metadata.name $name) }}
{{- $allowsClients = false }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "penstock.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "penstock.selector" . | nindent 14 }}
    {{- if $allowsClients }}
    # All ports but that for peers. The node's own are named too, because some network plugins ignore `endPort`.
    - ports:
        {{- range list 8081 8480 9092 9094 9464 }}
        - {port: {{ . }}}
        {{- end }}
        {{- range (include "penstock.outside" . | fromYaml).listeners }}
        - {port: {{ .listen }}}
        {{- end }}
        - {port: 1, endPort: 9092}
        - {port: 9094, endPort: 65535}
        - {protocol: UDP}
    {{- end }}
{{- end }}
