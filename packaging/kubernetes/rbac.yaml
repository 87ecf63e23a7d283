# What voters need for a scaler of the kind `kubernetes`. They can neither create nor delete anything.
# Apply it in the namespace of the engines: kubectl apply --namespace NAMESPACE -f rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: rhumb-scaler
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: rhumb-scaler
rules:
  # Read and set the number of replicas. With `keda = true`, `get` is enough.
  - apiGroups: [apps]
    resources: [deployments/scale]
    verbs: [get, patch]
  - apiGroups: [leaderworkerset.x-k8s.io]
    resources: [leaderworkersets/scale]
    verbs: [get, patch]
  # Find the pods, and set a deletion cost on those that drain. LeaderWorkerSets need only `list`.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, patch]
  # Tell why pods cannot be created, and who else sets the number.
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
metadata:
  name: rhumb-scaler
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: rhumb-scaler
subjects:
  # If the voters run in another namespace, name their service account and its `namespace` here.
  - kind: ServiceAccount
    name: rhumb-scaler
