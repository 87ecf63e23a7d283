{{- with .Values.serviceMonitor }}
{{- if .enabled }}
{{- $id := list $ "metrics" -}}
# A Service of its own keeps the admin ports off the load balancer of the edges.
apiVersion: v1
kind: Service
metadata: {{- include "rhumb.metadata" $id | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "rhumb.selector" (list $ "") | nindent 4 }}
  ports:
    - {name: admin, port: 9100, targetPort: admin}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "rhumb.fullname" $ }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "rhumb.labels" $id | fromYaml | merge (dict) .additionalLabels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "rhumb.selector" $id | nindent 6 }}
  podTargetLabels: [app.kubernetes.io/component]
  endpoints:
    - port: admin
      interval: {{ .interval }}
      # The planner's metrics name a region themselves.
      honorLabels: true
      relabelings:
        - {targetLabel: region, replacement: {{ quote $.Values.region }}}
        - {targetLabel: rhumb_role, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]}
        - {targetLabel: rhumb_role, sourceLabels: [rhumb_role], regex: agent, replacement: region-agent}
{{- end }}
{{- end }}
