{{- $values := .Values.edge }}
{{- if $values.enabled }}
{{- $id := list . "edge" }}
{{- $name := printf "%s-edge" (include "rhumb.fullname" .) }}
{{- $hasClaim := $values.persistence.enabled }}
{{- $kind := $hasClaim | ternary "StatefulSet" "Deployment" }}
{{- $notice := include "rhumb.noticeSeconds" . | int }}
{{- $settings := dict "notice_seconds" $notice "drain_seconds" $values.drainSeconds }}
{{- $ports := dict "https" 8443 "admin" 9101 }}
{{- /* Voters never dial an edge, and its address is the name in the certificate that they issue for clients. */}}
{{- $args := list (printf "--address=%s" (include "rhumb.hostname" .)) }}
{{- if $values.tls.secretName }}
{{- $args = list "--address=$(POD_IP)" }}
{{- $_ := set $settings "tls" (dict "certificate" "/tls/tls.crt" "key" "/tls/tls.key") }}
{{- end }}
{{- if not $hasClaim }}
{{- $args = append $args "--leave-at-shutdown" }}
{{- end }}
{{- if $values.http.enabled }}
{{- $_ := set $settings "listen" "[::]:8080" }}
{{- $_ := set $ports "http" 8080 }}
{{- end }}
{{- if $values.sharedStoresClaim }}
{{- $_ := set $settings "shared_stores" "/rhumb-stores" }}
{{- end }}
{{- $pod := dict "root" . "component" "edge" "role" "edge" "values" $values "token" "edge.token" "args" $args "ports" $ports }}
{{- $pod = merge $pod (dict "settings" $settings "hasClaim" $hasClaim "certificate" $values.tls.secretName) }}
{{- /* With this policy, a node drops what its balancer still sends as soon as the node's last edge is not ready. */}}
{{- if eq $values.service.externalTrafficPolicy "Local" }}
{{- $_ := set $pod "unreadySeconds" $notice }}
{{- end }}
{{- $_ := set $pod "graceSeconds" (add $notice $values.drainSeconds) -}}
apiVersion: apps/v1
kind: {{ $kind }}
metadata: {{- include "rhumb.metadata" $id | nindent 2 }}
spec:
  {{- if not $values.autoscaling.enabled }}
  replicas: {{ $values.replicaCount }}
  {{- end }}
  minReadySeconds: {{ $values.minReadySeconds }}
  selector:
    matchLabels: {{- include "rhumb.selector" $id | nindent 6 }}
  template: {{- include "rhumb.pod" $pod | nindent 4 }}
  {{- if $hasClaim }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  {{- include "rhumb.claim" $values.persistence | nindent 2 }}
  {{- else }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "rhumb.metadata" $id | nindent 2 }}
  {{- include "rhumb.annotations" (list (include "rhumb.serviceAnnotations" .) $values.service.annotations) | nindent 2 }}
spec:
  {{- range $field, $value := pick $values.service "type" "externalTrafficPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with $value }}{{ dict $field . | toYaml | nindent 2 }}{{ end }}
  {{- end }}
  selector: {{- include "rhumb.selector" $id | nindent 4 }}
  ports:
    - {name: https, port: {{ $values.service.port }}, targetPort: https, appProtocol: https}
    {{- if $values.http.enabled }}
    - {name: http, port: {{ $values.service.httpPort }}, targetPort: http, appProtocol: http}
    {{- end }}
{{- include "rhumb.budget" (append $id $values) }}
{{- with $values.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{- include "rhumb.metadata" $id | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: {{ $kind }}, name: {{ $name }}}
  minReplicas: {{ .minReplicas }}
  maxReplicas: {{ .maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ .targetCPUUtilizationPercentage }}}
{{- end }}
{{- end }}
{{- if include "rhumb.hasBackendConfig" . }}
---
apiVersion: cloud.google.com/v1
kind: BackendConfig
metadata: {{- include "rhumb.metadata" $id | nindent 2 }}
spec:
  # This limits a whole response, and not its pauses.
  timeoutSec: 86400
  connectionDraining: {drainingTimeoutSec: {{ include "rhumb.drainingSeconds" . }}}
  healthCheck: {type: {{ $values.http.enabled | ternary "HTTP" "HTTPS" }}, requestPath: /readyz}
{{- end }}
{{- with $values.ingress }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "rhumb.metadata" $id | nindent 2 }}
  {{- include "rhumb.annotations" (list (include "rhumb.ingressAnnotations" $) .annotations) | nindent 2 }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with .tls }}
  tls: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range .hosts }}
    - host: {{ quote .host }}
      http:
        paths:
          {{- range .paths | default (list (dict "path" "/")) }}
          - path: {{ quote .path }}
            pathType: {{ .pathType | default "Prefix" }}
            backend:
              service: {name: {{ $name }}, port: {name: {{ $values.http.enabled | ternary "http" "https" }}}}
          {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
