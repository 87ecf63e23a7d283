{{- $values := .Values.agent }}
{{- if $values.enabled }}
{{- $id := list . "agent" }}
{{- $pod := dict "root" . "component" "agent" "role" "region-agent" "values" $values "token" "agent.token" }}
{{- $_ := set $pod "args" (list "--address=$(POD_IP)" "--leave-at-shutdown") }}
{{- $_ := set $pod "settings" (dict "drain_seconds" $values.drainSeconds) }}
{{- $_ := set $pod "ports" (dict "peers" 7443 "admin" 9102) }}
{{- $_ := set $pod "graceSeconds" $values.drainSeconds -}}
apiVersion: apps/v1
kind: {{ $values.kind }}
metadata: {{- include "rhumb.metadata" $id | nindent 2 }}
spec:
  minReadySeconds: {{ $values.minReadySeconds }}
  selector:
    matchLabels: {{- include "rhumb.selector" $id | nindent 6 }}
  template: {{- include "rhumb.pod" $pod | nindent 4 }}
{{- if eq $values.kind "Deployment" }}
  replicas: {{ $values.replicaCount }}
  strategy:
    # A new pod may need the GPUs of an old one.
    rollingUpdate: {maxUnavailable: 1, maxSurge: 0}
{{- include "rhumb.budget" (append $id $values) }}
{{- end }}
{{- end }}
