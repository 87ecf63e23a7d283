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
      # Agents that dial out are clients too.
      from: {{- append . (dict "podSelector" $own) | toYaml | nindent 8 }}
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
    {{- if include "rhumb.kedaPort" $ }}
    - ports: [{port: {{ include "rhumb.kedaPort" $ }}}]
      {{- $keda := dict "namespaceSelector" (dict "matchLabels" (dict "kubernetes.io/metadata.name" "keda")) }}
      from: {{- .kedaFrom | default (list $keda) | toYaml | nindent 8 }}
    {{- end }}
    {{- with .extraRules }}{{ toYaml . | nindent 4 }}{{ end }}
{{- if $.Values.agent.enabled }}
{{- $agents := dict "matchLabels" (include "rhumb.selector" (list $ "agent") | fromYaml) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "rhumb.metadata" (list $ "agent") | nindent 2 }}
spec:
  podSelector: {{- toYaml $agents | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    # The engines of a replica on several nodes meet at a port from 29500, and then listen on ephemeral ones.
    # SGLang's prefill replicas have a bootstrap port from 21000, and Mooncake, which transfers their caches, from 15000.
    - ports: [{port: 15000, endPort: 17000}, {port: 21000, endPort: 24999}, {port: 29500, endPort: 65535}]
      from: [{{ dict "podSelector" $agents | toJson }}]
{{- end }}
{{- end }}
{{- end }}
