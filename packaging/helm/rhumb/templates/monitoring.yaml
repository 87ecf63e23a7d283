{{- with .Values.prometheusRule }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "rhumb.fullname" $ }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "rhumb.labels" (list $ "metrics") | fromYaml | merge (dict) .additionalLabels | toYaml | nindent 4 }}
spec: {{- $.Files.Get "files/alerts.yml" | replace "file:///usr/share/doc/rhumb" (trimSuffix "/" .docsUrl) | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.dashboards }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "rhumb.fullname" $ }}-dashboards
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "rhumb.labels" (list $ "metrics") | fromYaml | merge (dict) .additionalLabels | toYaml | nindent 4 }}
data: {{- ($.Files.Glob "files/*.json").AsConfig | nindent 2 }}
{{- end }}
{{- end }}
