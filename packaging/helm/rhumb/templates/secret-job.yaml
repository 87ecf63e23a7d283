{{- /* A Secret that Helm renders is also in its record of the release, and is deleted with it. So a Job creates it. */ -}}
{{- if not .Values.secret.existingSecret }}
{{- $id := list . "secret" }}
{{- $name := printf "%s-secret" (include "rhumb.fullname" .) }}
{{- $hook := dict "helm.sh/hook" "pre-install" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $before := merge (dict "helm.sh/hook-weight" "-1") $hook | toYaml -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "rhumb.metadata" $id | nindent 2 }}
  annotations: {{- $before | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "rhumb.metadata" $id | nindent 2 }}
  annotations: {{- $before | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "rhumb.metadata" $id | nindent 2 }}
  annotations: {{- $before | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "rhumb.metadata" $id | nindent 2 }}
  annotations: {{- toYaml $hook | nindent 4 }}
spec:
  backoffLimit: 3
  template:
    metadata:
      labels: {{- include "rhumb.labels" $id | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      enableServiceLinks: false
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $field, $value := pick .Values.controlPlane "nodeSelector" "tolerations" | merge (pick .Values "imagePullSecrets") }}
      {{- with $value }}{{ dict $field . | toYaml | nindent 6 }}{{ end }}
      {{- end }}
      containers:
        - name: secret
          image: {{ include "rhumb.image" (list . dict) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [rhumb, pod, create-secret]
          args: [{{ include "rhumb.secret" . }}, --region={{ .Values.region }}, --voters={{ .Values.controlPlane.replicaCount }}]
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The CA key reaches no disk of the node.
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
