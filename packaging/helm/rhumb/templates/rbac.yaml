{{- $hasVoters := .Values.controlPlane.enabled }}
{{- $accounts := dict "worker" .Values.workerServiceAccount }}
{{- if $hasVoters }}{{ $_ := set $accounts "control-plane" .Values.serviceAccount }}{{ end }}
{{- range $component, $account := $accounts }}
{{- if $account.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "rhumb.account" (list $ $component) }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "rhumb.labels" (list $ $component) | nindent 4 }}
  {{- with $account.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}

{{- if and $hasVoters .Values.rbac.create }}
{{- $subject := dict "kind" "ServiceAccount" "name" (include "rhumb.account" (list . "control-plane")) "namespace" .Release.Namespace }}
{{- /* Releases in different namespaces may share one of engines. */}}
{{- $scaler := printf "%s-%s-scaler" .Release.Namespace (include "rhumb.fullname" .) }}
{{- range .Values.rbac.engineNamespaces | default (list .Release.Namespace) }}
{{- $metadata := dict "name" $scaler "namespace" . "labels" (include "rhumb.labels" (list $ "control-plane") | fromYaml) | toYaml }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
# The rules of packaging/kubernetes/rbac.yaml, which explains them.
rules:
  - apiGroups: [apps]
    resources: [deployments/scale]
    verbs: [get, patch]
  - apiGroups: [leaderworkerset.x-k8s.io]
    resources: [leaderworkersets/scale]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, patch]
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get]
  - apiGroups: [leaderworkerset.x-k8s.io]
    resources: [leaderworkersets]
    verbs: [get]
  - apiGroups: [autoscaling]
    resources: [horizontalpodautoscalers]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $scaler }}}
subjects: [{{ toJson $subject }}]
{{- end }}
{{- if .Values.secret.renewTokens }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "rhumb.metadata" (list . "renewal") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ include "rhumb.secret" . | quote }}], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "rhumb.metadata" (list . "renewal") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "rhumb.fullname" . }}-renewal}
subjects: [{{ toJson $subject }}]
{{- end }}
{{- end }}
