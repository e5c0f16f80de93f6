{{- $enabled := (.Values.networkPolicy | default dict).enabled }}
{{- if kindIs "invalid" $enabled }}
{{- $enabled = include "penstock.peersBypassLogins" (include "penstock.security" . | fromJson) }}
{{- end }}
{{- if $enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" "-peers") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "penstock.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "penstock.selector" . | nindent 14 }}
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
