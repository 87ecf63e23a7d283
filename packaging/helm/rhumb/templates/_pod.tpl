{{/*
The pod template of a role. It takes a dictionary:

  root, component, values   the root context, the name of the component, and its block of the values
  role, token               the name of the role in Rhumb, and the file of its token
  args                      more options for `rhumb pod run`
  settings                  those that the chart sets
  ports                     by name; one is `admin`
  graceSeconds              how long the role takes to stop
  hasClaim                  whether a StatefulSet provides the volume `data`
  certificate               optional: the Secret for /tls
  unreadySeconds            optional: how long it counts as ready although its probe fails
*/}}
{{- define "rhumb.pod" -}}
{{- $root := .root -}}
{{- $id := list .root .component -}}
{{- $isVoter := eq .role "control-plane" -}}
{{- $isAgent := eq .role "region-agent" -}}
{{- /* Engines on several GPUs need more shared memory than the 64 MB of a container. */}}
{{- $needsMemory := $isAgent -}}
{{- range .values.extraVolumeMounts }}{{ if eq (clean .mountPath) "/dev/shm" }}{{ $needsMemory = false }}{{ end }}{{ end -}}
metadata:
  labels:
    {{- include "rhumb.labels" $id | nindent 4 }}
    {{- with .values.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    # Not in a ConfigMap, so that a container that restarts during an upgrade keeps the settings of its own version.
    rhumb/settings: {{ mergeOverwrite (deepCopy .values.settings) .settings | toJson | quote }}
    {{- with .values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  serviceAccountName: {{ include "rhumb.account" (list $root ($isVoter | ternary "control-plane" "worker")) }}
  automountServiceAccountToken: {{ $isVoter }}
  # Their variables would begin with RHUMB_, like Rhumb's own.
  enableServiceLinks: false
  # As process 1, Rhumb would ignore SIGTERM while it waits to join, and would have to reap what engines leave.
  shareProcessNamespace: true
  # With time to send the last usage and to leave the cluster.
  terminationGracePeriodSeconds: {{ add .graceSeconds 30 }}
  securityContext: {{- toYaml $root.Values.podSecurityContext | nindent 4 }}
  {{- with $root.Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- range $name, $value := pick .values "priorityClassName" "runtimeClassName" "nodeSelector" "tolerations" "affinity" }}
  {{- with $value }}{{ dict $name . | toYaml | nindent 2 }}{{ end }}
  {{- end }}
  {{- if ne (.values.kind | default "") "DaemonSet" }}
  {{- $spread := list }}
  {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
  {{- $spread = append $spread (dict "topologyKey" . "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway") }}
  {{- end }}
  topologySpreadConstraints:
    {{- $own := dict "labelSelector" (dict "matchLabels" (include "rhumb.selector" $id | fromYaml)) }}
    {{- range .values.topologySpreadConstraints | default $spread }}
    - {{ hasKey . "labelSelector" | ternary . (merge (dict) . $own) | toYaml | indent 6 | trim }}
    {{- end }}
  {{- end }}
  containers:
    - name: {{ .component }}
      image: {{ include "rhumb.image" (list $root (.values.image | default dict)) | quote }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      command: [rhumb, pod, run]
      args:
        - {{ include "rhumb.voters" $root | quote }}
        - --roles={{ .role }}
        - --root=/data
        - --token-file=/secret/{{ .token }}
        - --settings=/settings/settings.json
        - --admin-address=$(POD_IP)
        - --wait=10m
        {{- toYaml .args | nindent 8 }}
      env:
        - {name: HOME, value: /data}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        {{- if $isVoter }}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
        {{- end }}
        {{- with .values.extraEnv }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with .values.extraEnvFrom }}
      envFrom: {{- toYaml . | nindent 8 }}
      {{- end }}
      ports:
        {{- range $name, $port := .ports }}
        - {name: {{ $name }}, containerPort: {{ $port }}}
        {{- end }}
      # Longer than a join waits, and then a voter reads its state.
      startupProbe:
        httpGet: {path: /livez, port: admin}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 600
      livenessProbe:
        httpGet: {path: /livez, port: admin}
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        {{- if $isAgent }}
        # /readyz fails while an agent has nothing to run, which would stop every upgrade.
        exec: {command: [rhumb, check, --ready, --role=region-agent, --config=/data/etc/rhumb/running.toml]}
        {{- else }}
        httpGet: {path: /readyz, port: admin}
        {{- end }}
        periodSeconds: 3
        timeoutSeconds: 5
        {{- with .unreadySeconds }}
        failureThreshold: {{ div . 3 | add 1 | max 3 }}
        {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      resources: {{- toYaml .values.resources | nindent 8 }}
      securityContext: {{- toYaml $root.Values.securityContext | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
        - {name: secret, mountPath: /secret, readOnly: true}
        - {name: settings, mountPath: /settings, readOnly: true}
        {{- if $needsMemory }}
        - {name: rhumb-shm, mountPath: /dev/shm}
        {{- end }}
        {{- if .certificate }}
        - {name: tls, mountPath: /tls, readOnly: true}
        {{- end }}
        {{- if .values.sharedStoresClaim }}
        - {name: rhumb-stores, mountPath: /rhumb-stores}
        {{- end }}
        {{- with .values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
  volumes:
    {{- if not .hasClaim }}
    - {name: data, emptyDir: {}}
    {{- end }}
    - {name: tmp, emptyDir: {}}
    {{- if $needsMemory }}
    - {name: rhumb-shm, emptyDir: {medium: Memory}}
    {{- end }}
    - name: secret
      secret:
        secretName: {{ include "rhumb.secret" $root | quote }}
        {{- if not $isVoter }}
        # The CA key and the tokens of voters stay with the voters.
        items: [{key: {{ .token }}, path: {{ .token }}}]
        {{- end }}
    - name: settings
      downwardAPI:
        items: [{path: settings.json, fieldRef: {fieldPath: "metadata.annotations['rhumb/settings']"}}]
    {{- with .certificate }}
    - {name: tls, secret: {secretName: {{ quote . }}}}
    {{- end }}
    {{- with .values.sharedStoresClaim }}
    - {name: rhumb-stores, persistentVolumeClaim: {claimName: {{ quote . }}}}
    {{- end }}
    {{- with .values.extraVolumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end -}}

{{/* Takes a block `persistence`. */}}
{{- define "rhumb.claim" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .size }}}}
      {{- with .storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
{{- end -}}

{{/* Takes the root context, the component and its block of the values. */}}
{{- define "rhumb.budget" -}}
{{- $id := initial . -}}
{{- with (last .).podDisruptionBudget -}}
{{- if .enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "rhumb.metadata" $id | nindent 2 }}
spec:
  maxUnavailable: {{ dig "maxUnavailable" 1 . }}
  selector:
    matchLabels: {{- include "rhumb.selector" $id | nindent 6 }}
{{- end }}
{{- end -}}
{{- end -}}
