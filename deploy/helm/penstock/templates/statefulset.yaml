{{- $name := include "penstock.name" . }}
{{- $domain := include "penstock.domain" . }}
{{- $secrets := dict }}
{{- range $for := list "clients" "nodes" }}
{{- with include "penstock.secret" (dict "root" $ "for" $for) }}
{{- $_ := set $secrets $for . }}
{{- end }}
{{- end }}
{{- $scheme := ternary "HTTPS" "HTTP" (hasKey $secrets "clients") }}
{{- $administrator := include "penstock.administratorSecret" . }}
{{- $token := include "penstock.unlessOwnToken" (dict "secret" (include "penstock.tokenSecret" .) "env" .Values.env) }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $former := include "penstock.clusterIdIn" (first .spec.template.spec.containers).env }}
{{- $wanted := include "penstock.clusterIdOfNodes" $ }}
{{- if and $former $wanted (ne $former $wanted) }}
{{- fail (printf "clusterId cannot go from %s to %s: the disks keep the id that they were formatted with. Set clusterId=%s. If `penstock cluster describe` already shows %s, run `kubectl --namespace %s delete statefulset %s --cascade=orphan` and upgrade again" $former $wanted $former $wanted $.Release.Namespace $name) }}
{{- end }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- $replace := "To replace the volumes by others, see docs/operations/kubernetes.md" }}
{{- if lt (include "penstock.bytes" $.Values.storage.size | int64) (include "penstock.bytes" $claim.resources.requests.storage | int64) }}
{{- fail (printf "storage.size cannot go from %s to %s: Kubernetes cannot shrink a volume. %s" $claim.resources.requests.storage $.Values.storage.size $replace) }}
{{- end }}
{{- if ne ($claim.storageClassName | default "") ($.Values.storage.className | default "") }}
{{- fail (print "storage.className cannot change. " $replace) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "penstock.metadata" (dict "root" . "suffix" "") | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  podManagementPolicy: Parallel # a node is ready only when most voters run. Updates are one by one all the same
  ordinals: {start: 1} # the numbers of the pods are the ids of the nodes
  selector:
    matchLabels: {{- include "penstock.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "penstock.selector" . | fromYaml) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        # A pod carries its own files, so a container that restarts during a rollout gets those that fit it.
        penstock/node.toml: | {{- include "penstock.config" . | nindent 10 }}
        penstock/hooks.py: {{ .Files.Get "files/hooks.py" | toJson }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "penstock.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with include "penstock.account" . }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      # The wait before the stop, and the stop itself.
      terminationGracePeriodSeconds: {{ add .Values.restart.waitSeconds 60 }}
      topologySpreadConstraints:
        {{- $own := dict "kubernetes.io/hostname" .Values.spread.machines "topology.kubernetes.io/zone" .Values.spread.zones }}
        {{- $constraints := .Values.topologySpreadConstraints | default list }}
        {{- if not $constraints }}
        {{- range $key, $when := $own }}
        {{- $constraints = append $constraints (dict "topologyKey" $key "maxSkew" 1 "whenUnsatisfiable" $when) }}
        {{- end }}
        {{- end }}
        {{- range $constraints }}
        - {{ merge dict . (ternary dict (dict "labelSelector" (dict "matchLabels" (include "penstock.selector" $ | fromYaml))) (hasKey . "labelSelector")) | toJson }}
        {{- end }}
      {{- range $key, $value := dict "affinity" .Values.affinity "initContainers" .Values.initContainers }}
      {{- with $value }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - name: node
          {{- include "penstock.container" . | nindent 10 }}
          {{- $envFrom := .Values.envFrom | default list }}
          {{- with (.Values.tier | default dict).credentialsSecret }}
          {{- $envFrom = append $envFrom (dict "secretRef" (dict "name" .)) }}
          {{- end }}
          {{- with $envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - name: PENSTOCK_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: PENSTOCK_RACK # empty before Kubernetes 1.35
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: PENSTOCK_MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: PENSTOCK_HOST
              value: {{ $name }}-$(PENSTOCK_NODE_ID).{{ $domain }}
            - name: PENSTOCK_CLUSTER_ID
              value: {{ include "penstock.clusterId" . | quote }}
            - name: PENSTOCK_NEW_CLUSTER_UNTIL
              valueFrom: {configMapKeyRef: {name: {{ $name }}-founding, key: until}}
            - name: PENSTOCK_NON_VOTERS
              valueFrom: {configMapKeyRef: {name: {{ $name }}-founding, key: nonVoters, optional: true}}
            {{- with .Values.administrator }}
            - name: PENSTOCK_ADMINISTRATOR
              value: {{ . | quote }}
            - name: PENSTOCK_ADMINISTRATOR_TOKEN_FILE
              value: /etc/penstock/administrator/token
            {{- end }}
            # For the command line in the pod.
            - name: PENSTOCK_BOOTSTRAP
              value: $(PENSTOCK_HOST):9092,{{ $name }}:9092
            {{- if hasKey $secrets "clients" }}
            - name: PENSTOCK_TLS_CA
              value: /etc/penstock/clients/ca.crt
            {{- end }}
            {{- with $token }}
            # Not PENSTOCK_TOKEN_FILE: the command line would then refuse `env PENSTOCK_TOKEN=...`, and fail without the secret.
            - name: PENSTOCK_TOKEN
              valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: token, optional: {{ eq . $administrator }}}}
            - name: PENSTOCK_HOOK_TOKEN_FILE
              value: /etc/penstock/login/token
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: clients, containerPort: 9092}
            - {name: grpc, containerPort: 9094}
            - {name: peers, containerPort: 9093}
            - {name: schemas, containerPort: 8081}
            - {name: metrics, containerPort: 9464}
            - {name: console, containerPort: 8480}
            {{- range (include "penstock.outside" . | fromYaml).listeners }}
            - {name: outside-{{ .name }}, containerPort: {{ .listen }}}
            {{- end }}
          startupProbe:
            httpGet: {path: /health/live, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /health/live, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command: [timeout, "{{ int64 .Values.restart.waitSeconds }}", python, /etc/penstock/hooks/hooks.py, stop]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/penstock}
            - {name: config, mountPath: /etc/penstock/node.toml, subPath: node.toml}
            - {name: run, mountPath: /run/penstock}
            - {name: tmp, mountPath: /tmp}
            {{- if $token }}
            {{- include "penstock.tokenMount" . | nindent 12 }}
            {{- end }}
            - {name: hooks, mountPath: /etc/penstock/hooks}
            {{- if $administrator }}
            - {name: administrator, mountPath: /etc/penstock/administrator}
            {{- end }}
            {{- range $for := keys $secrets | sortAlpha }}
            - {name: {{ $for }}, mountPath: /etc/penstock/{{ $for }}}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          downwardAPI: {items: [{path: node.toml, fieldRef: {fieldPath: "metadata.annotations['penstock/node.toml']"}}]}
        - {name: run, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 64Mi}} # without memfd_create, TLS puts keys here for a moment
        - name: hooks
          downwardAPI: {items: [{path: hooks.py, fieldRef: {fieldPath: "metadata.annotations['penstock/hooks.py']"}}]}
        {{- with $token }}
        {{- include "penstock.tokenVolume" (dict "secret" . "optional" (eq . $administrator)) | nindent 8 }}
        {{- end }}
        {{- with $administrator }}
        - {name: administrator, secret: {secretName: {{ . | quote }}, optional: true}}
        {{- end }}
        {{- range $for := keys $secrets | sortAlpha }}
        - {name: {{ $for }}, secret: {secretName: {{ get $secrets $for }}}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "penstock.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
