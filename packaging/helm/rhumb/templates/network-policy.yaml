{{- with .Values.networkPolicy }}
{{- if .enabled }}
{{- $own := dict "matchLabels" (include "rhumb.selector" (list $ "") | fromYaml) -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "rhumb.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector: {{- toYaml $own | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8443}, {port: 8080}]
      {{- with .clientsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{port: 7001}, {port: 7443}]
      {{- with .peersFrom }}
      from: {{- append . (dict "podSelector" $own) | toYaml | nindent 8 }}
      {{- end }}
    - ports: [{port: 7000}]
      from: {{- .apiFrom | default (list (dict "podSelector" dict)) | toYaml | nindent 8 }}
    {{- with .metricsFrom }}
    - ports: [{port: 9101, endPort: 9103}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .extraRules }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
{{- end }}
