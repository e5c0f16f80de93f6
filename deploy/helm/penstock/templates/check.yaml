{{- /* A job that runs before anything else changes. It refuses settings that the nodes would refuse, to strand replicas
or voters, and to change the cluster's id. It names nodes that are too old, and grows the volumes.

An upgrade's job needs the API server only if it lowers the replicas or changes the size, or if the chart cannot see
whether it does. What a rollback to this revision will change is not known yet, so that has a job of its own.

The job uses nothing else of the release: Argo CD also runs it before the first sync. */}}
{{- $check := .Values.upgradeCheck | default dict }}
{{- if dig "enabled" true $check }}
{{- $name := include "penstock.name" . }}
{{- $online := include "penstock.online" . }}
{{- $events := $online | empty | ternary "pre-upgrade" "pre-upgrade,pre-rollback" }}
{{- $replicas := toString .Values.replicas }}
{{- $change := list "change" $name $replicas (toString .Values.storage.size) }}
{{- $upgrade := append $change (print "--cluster-id=" (include "penstock.clusterIdOfNodes" .)) }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size := (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- if and (ge (int $replicas) (int .spec.replicas)) (eq (include "penstock.bytes" $size) (include "penstock.bytes" $.Values.storage.size)) }}
{{- $upgrade = list "check" $name $replicas }}
{{- end }}
{{- end }}
{{- $jobs := list (dict "suffix" "-check" "event" "pre-upgrade" "arguments" $upgrade) }}
{{- if $online }}
{{- $jobs = append $jobs (dict "suffix" "-rollback-check" "event" "pre-rollback" "arguments" (append $change "--back")) }}
{{- end }}
{{- $config := include "penstock.config" . }}
{{- /* Of the nodes' variables, the job gets only those that their configuration uses. hooks.py sets the id and the host. */}}
{{- $variables := dict "PENSTOCK_RACK" (dict "value" "") "PENSTOCK_MACHINE" (dict "valueFrom" (dict "fieldRef" (dict "fieldPath" "spec.nodeName"))) }}
{{- $_ := set $variables "PENSTOCK_CLUSTER_ID" (dict "value" (include "penstock.clusterId" .)) }}
{{- range .Values.env }}
{{- $_ := set $variables .name . }}
{{- end }}
{{- $env := list }}
{{- $envFrom := list }}
{{- range regexFindAll "\\$\\{\\w+" $config -1 | uniq }}
{{- $variable := trimPrefix "${" . }}
{{- if has $variable (list "PENSTOCK_NODE_ID" "PENSTOCK_HOST") }}
{{- else if hasKey $variables $variable }}
{{- $env = append $env (merge (dict "name" $variable) (get $variables $variable)) }}
{{- else }}
{{- $envFrom = $.Values.envFrom }}
{{- end }}
{{- end }}
{{- $hook := dict "helm.sh/hook" $events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $first := include "penstock.metadata" (dict "root" . "suffix" "-check" "annotations" (merge (dict "helm.sh/hook-weight" "-1") $hook)) }}
{{- $tls := include "penstock.secret" (dict "root" . "for" "clients") }}
{{- $token := include "penstock.unlessOwnToken" (dict "secret" (include "penstock.tokenSecret" .) "env" $check.env) }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $first | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $first | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get, delete]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - data-{{ $name }}-{{ add1 . }}
      {{- end }}
    verbs: [get, patch]
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list]} # to count the nodes without a StatefulSet
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $first | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-check}
subjects: [{kind: ServiceAccount, name: {{ $name }}-check, namespace: {{ .Release.Namespace | quote }}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {{- $first | nindent 2 }}
data: {{- (.Files.Glob "files/hooks.py").AsConfig | nindent 2 }}
  node.toml: {{ toJson $config }}
{{- range $job := $jobs }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
{{- /* It stays for a while, because older versions of Helm do not show its log. */}}
{{- $last := dict "helm.sh/hook" $job.event "helm.sh/hook-delete-policy" "before-hook-creation" "helm.sh/hook-output-log-policy" "hook-succeeded,hook-failed" }}
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" $job.suffix "annotations" $last) | nindent 2 }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240 # less than Helm waits by default, so that the job does nothing after Helm has given up
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- $labels := dict "app.kubernetes.io/name" (print .Chart.Name "-check") "app.kubernetes.io/instance" .Release.Name }}
      labels: {{- merge $labels (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
      {{- with $check.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "penstock.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-check
      restartPolicy: Never
      containers:
        - name: check
          {{- include "penstock.container" . | nindent 10 }}
          command: [python, /etc/penstock/hooks/hooks.py]
          args: {{ toJson $job.arguments }}
          {{- with $envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            {{- toYaml $env | nindent 12 }}
            - {name: PENSTOCK_BOOTSTRAP, value: "{{ $name }}:9092"}
            - {name: PENSTOCK_DOMAIN, value: {{ include "penstock.domain" . }}}
            {{- if $tls }}
            - {name: PENSTOCK_TLS_CA, value: /etc/penstock/clients/ca.crt}
            {{- end }}
            {{- if $token }}
            - {name: PENSTOCK_HOOK_TOKEN_FILE, value: /etc/penstock/login/token}
            {{- end }}
            {{- with $check.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {cpu: "1", memory: 256Mi}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $token }}
            {{- include "penstock.tokenMount" . | nindent 12 }}
            {{- end }}
            - {name: hooks, mountPath: /etc/penstock/hooks}
            {{- if $tls }}
            - {name: clients, mountPath: /etc/penstock/clients}
            {{- end }}
            {{- with $check.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with $token }}
        {{- include "penstock.tokenVolume" (dict "secret" . "optional" true) | nindent 8 }}
        {{- end }}
        - {name: hooks, configMap: {name: {{ $name }}-check}}
        {{- with $tls }}
        - {name: clients, secret: {secretName: {{ . | quote }}, items: [{key: ca.crt, path: ca.crt}], optional: true}}
        {{- end }}
        {{- with $check.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
