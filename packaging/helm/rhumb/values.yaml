# The region of all pods, such as us-east. Required, and permanent.
region: ""

image:
  # Required: where you have pushed the image.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  # sha256:…, in place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

join:
  # Addresses of the voters of the cluster that this release joins. Empty: it founds its own.
  voters: []

secret:
  # A Secret of yours with the tokens: voter-0.token and so on, edge.token and agent.token. Required with `join.voters`.
  # Empty: a Job creates one, with a new CA, and it outlasts the release.
  existingSecret: ""
  # The voters of this release replace each token in the Secret that has less than half a year left.
  renewTokens: true

# Upgrade although a voter is not ready, or although the number of voters changes.
skipUpgradeChecks: false

controlPlane:
  enabled: true
  # 3 or 5; with `join.voters` also 1.
  replicaCount: 3
  # Others reach a voter at POD.DOMAIN. Permanent. Empty: the domain of the headless Service, which other regions lack.
  domain: ""
  service:
    # Annotations of the headless Service, for example to publish `domain` with ExternalDNS.
    annotations: {}
  persistence:
    size: 20Gi
    # Empty: the default class.
    storageClass: ""
  # What control-plane.toml can have, such as `backup`.
  settings: {}
  # An upgrade waits this long before it stops the next voter. One that is ready may not have caught up, and the DNS
  # caches of the others may still have its previous address.
  minReadySeconds: 30
  podDisruptionBudget:
    enabled: true
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 4Gi}
  podAnnotations: {}
  podLabels: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  # Empty: over zones and nodes, as far as possible. A constraint without `labelSelector` gets that of the role.
  topologySpreadConstraints: []
  # Secrets belong here, by reference, and not into `settings`.
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []

edge:
  enabled: true
  replicaCount: 2
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 10
    targetCPUUtilizationPercentage: 60
  tls:
    # A Secret of the type kubernetes.io/tls, with the certificate for clients. Edges follow its changes.
    secretName: ""
    # Without one, the cluster's CA issues a certificate for this name. Empty: SERVICE.NAMESPACE.svc.
    hostname: ""
  http:
    # Also serve plain HTTP, for a proxy that ends TLS.
    enabled: false
  service:
    type: ClusterIP
    port: 443
    httpPort: 80
    # The chart adds probes and timeouts for the balancers of AWS and Azure, here and to the Ingress. Yours win.
    annotations: {}
    externalTrafficPolicy: ""
    loadBalancerClass: ""
    loadBalancerSourceRanges: []
  ingress:
    # It leads to plain HTTP if `http.enabled`, and otherwise to HTTPS.
    enabled: false
    className: ""
    annotations: {}
    hosts: []
    # - host: api.example.com
    #   paths: [{path: /, pathType: Prefix}]
    tls: []
  persistence:
    # Makes edges a StatefulSet. They then keep unsent usage, and can restart while no voter is reachable.
    enabled: false
    size: 2Gi
    storageClass: ""
  # A ReadWriteMany claim of yours, for the files and batches of regions without a store. The edges of all regions must
  # mount the same volume. With neither, each pod sees only the files that were uploaded to it.
  sharedStoresClaim: ""
  # How long a stopping edge accepts connections, until load balancers have noticed. Null: 60 with a LoadBalancer or an
  # Ingress, and otherwise 10.
  noticeSeconds: null
  # How long its requests may then take to finish. A response that is not streamed may take 590 s.
  drainSeconds: 600
  # What edge.toml can have, such as `idle_seconds` or `usage`.
  settings: {}
  minReadySeconds: 5
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  resources:
    requests: {cpu: "1", memory: 512Mi}
    limits: {memory: 4Gi}
  podAnnotations: {}
  podLabels: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []

# Agents run engines inside their own pods. Engines in other pods need no agent.
agent:
  enabled: false
  # DaemonSet, or Deployment with `replicaCount`.
  kind: DaemonSet
  replicaCount: 1
  # An image with `rhumb` and your engines. What is empty comes from `image` above.
  image:
    repository: ""
    tag: ""
    digest: ""
  runtimeClassName: ""
  # How long the requests of a stopping agent may take to finish.
  drainSeconds: 600
  # What region-agent.toml can have, such as `commands` or `labels`.
  settings: {}
  # An agent is ready while it has nothing to run, so this must be long enough for it to get its replicas.
  minReadySeconds: 30
  podDisruptionBudget:
    # Only for a Deployment: draining a node leaves the pods of DaemonSets alone.
    enabled: true
    maxUnavailable: 1
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  podAnnotations: {}
  podLabels: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []

# The account of the voters.
serviceAccount:
  create: true
  name: ""
  annotations: {}
# The account of edges and agents, for example with a role in the cloud for buckets. It has no rights in Kubernetes.
workerServiceAccount:
  create: true
  name: ""
  annotations: {}

rbac:
  # The rights of the voters, and of the Job that creates the Secret.
  create: true
  # Where voters may find and scale engine pods. Empty: the namespace of the release.
  engineNamespaces: []

# These two satisfy the Pod Security Standard "restricted".
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise each start would open the keys to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Limits incoming connections only. Each list has the `from` of a rule.
networkPolicy:
  enabled: true
  # To the edges, besides the pods of this release. A balancer's probes and name servers count too. Empty: anyone.
  clientsFrom: []
  # To the ports with mutual TLS, besides the pods of this release: other regions and operators. Empty: anyone.
  peersFrom: []
  # To the admin API. Empty: the namespace of the release.
  apiFrom: []
  # To the admin ports, which need no credentials. Empty: nobody.
  metricsFrom: []
  # To the port of `controlPlane.settings.keda_listen`, if that is set. Empty: the namespace `keda`.
  kedaFrom: []
  extraRules: []

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  additionalLabels: {}

# The alerts, for a Prometheus that scrapes all regions. Needs the Prometheus Operator.
prometheusRule:
  enabled: false
  # Where the runbooks of alerts find operations.md.
  docsUrl: file:///usr/share/doc/rhumb
  additionalLabels: {}

# A ConfigMap with the dashboards, for Grafana's sidecar.
dashboards:
  enabled: false
  additionalLabels: {grafana_dashboard: "1"}
