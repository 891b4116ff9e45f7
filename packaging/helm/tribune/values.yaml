# The guide is docs/user/platforms/kubernetes.md.

image:
  repository: tribune
  # The chart's appVersion by default.
  tag: ""
  # Such as sha256:0123...
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# An upgrade cannot change the next four values, tls.enabled or gossip.encrypt.
# The label app.kubernetes.io/name. It is "tribune" by default, even if the chart has an alias.
nameOverride: ""
# The prefix of all names. By default the release's name, followed by that label if it lacks it.
fullnameOverride: ""
datacenter: dc1
domain: consul
# The DNS domain of Kubernetes.
clusterDomain: cluster.local
logLevel: info

# For all objects and pods.
commonLabels: {}
commonAnnotations: {}

# For the Services that have an address, such as PreferDualStack and [IPv6, IPv4].
ipFamilyPolicy: ""
ipFamilies: []

# More objects, such as an Ingress or a NetworkPolicy. Their strings may contain templates.
extraObjects: []

server:
  replicas: 3
  # Kubernetes does not let an upgrade change this. An empty className is the default class.
  storage: {size: 10Gi, className: ""}
  # "required" gives each server its own node. Use "preferred" to try the chart on one node.
  antiAffinity: required
  # How long a stopping server keeps serving, while Kubernetes takes it out of the Services.
  drainSeconds: 5
  # Skips the checks that an upgrade stops only one server. Set it for a single upgrade.
  allowUnsafeUpgrade: false
  # Names of other clusters in this release that this one may replace. Their volumes stay.
  ignoredClusters: []
  # More agent configuration, which overrides the chart's.
  config: {}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # The remaining values have the form of the Kubernetes fields of that name.
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  # A podAntiAffinity here replaces the one from antiAffinity. The other kinds are added to it.
  affinity: {}
  topologySpreadConstraints: []
  schedulerName: ""
  runtimeClassName: ""
  dnsConfig: {}
  # For the StatefulSet.
  labels: {}
  annotations: {}
  # A string in config can use one of these variables as $(NAME).
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  # The agent also reads the files that you mount in /consul/config.
  extraVolumeMounts: []
  extraInitContainers: []
  extraContainers: []
  # An account that exists already.
  serviceAccountName: ""

# A client agent on each node.
client:
  enabled: false
  config: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}
  topologySpreadConstraints: []
  schedulerName: ""
  runtimeClassName: ""
  dnsConfig: {}
  labels: {}
  annotations: {}
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  extraInitContainers: []
  extraContainers: []
  serviceAccountName: ""
  updateStrategy: {}

# The Service for the HTTP API and the web UI.
service:
  type: ClusterIP
  clusterIP: ""
  annotations: {}
  labels: {}
  # These two apply to the types NodePort and LoadBalancer. With 0, Kubernetes chooses the port.
  nodePort: 0
  externalTrafficPolicy: ""
  # These apply to LoadBalancer.
  loadBalancerSourceRanges: []
  loadBalancerClass: ""
  loadBalancerIP: ""

ui:
  enabled: true

dns:
  enabled: true
  type: ClusterIP
  annotations: {}
  labels: {}
  nodePort: 0
  externalTrafficPolicy: ""
  loadBalancerSourceRanges: []
  loadBalancerClass: ""
  loadBalancerIP: ""
  # Fixed addresses keep the CoreDNS configuration valid if you install again.
  clusterIP: ""
  fallbackClusterIP: ""

tls:
  enabled: true
  # The lifetime of the certificates that the chart issues. Its CA lasts twenty years.
  days: 1825
  # More names and addresses at which callers reach the servers.
  extraNames: []
  extraIPs: []
  # Your own Secrets with ca.crt, tls.crt and tls.key.
  existingServerSecret: ""
  existingClientSecret: ""

gossip:
  encrypt: true
  # Your own Secret, with the output of `tribune keygen` in "key".
  existingSecret: ""

acl:
  enabled: true
  # With "allow", requests without a token still work. Use it while you hand out tokens.
  defaultPolicy: deny
  # Your own Secret, with a UUID in each of "management", "dns", "client", "sync" and "metrics".
  existingSecret: ""
  # Policies to create, as NAME: RULES.
  policies: {}

# The auth method "kubernetes", with which pods exchange their service account token for Tribune's.
login:
  enabled: true
  tokenTTL: 24h
  # Pods in these namespaces may register the service that is named after their service account.
  namespaces: []
  # More rules, each with Selector, BindType and BindName.
  bindingRules: []

backup:
  # "0s" turns backups off.
  interval: 1h
  keep: 24
  # Each server gets a second volume, unless all share the ReadWriteMany claim in existingClaim.
  # Kubernetes does not let an upgrade change the storage, or switch between the two.
  storage: {size: 10Gi, className: ""}
  existingClaim: ""

# Runs `tribune sync-kubernetes`, which registers Kubernetes Services in the catalog.
sync:
  enabled: false
  # All namespaces by default.
  namespaces: []
  # Without these two, only Services with the annotation consul.hashicorp.com/service-sync: "true".
  all: false
  selector: ""
  nodeName: k8s-sync
  # Also limits the sync's token to services with this prefix.
  servicePrefix: ""
  addNamespaceSuffix: false
  # "pods", or "consul" for external IPs, load balancers and node ports, which also lets the sync
  # read all Nodes. Empty means pods, with a warning for each Service where the two differ.
  addresses: ""
  # For node ports: ExternalFirst (the default), ExternalOnly or InternalOnly.
  nodeAddress: ""
  resources:
    requests: {cpu: 20m, memory: 32Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}
  topologySpreadConstraints: []
  schedulerName: ""
  runtimeClassName: ""
  dnsConfig: {}
  labels: {}
  annotations: {}
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  extraInitContainers: []
  extraContainers: []

metrics:
  # Serves /v1/agent/metrics?format=prometheus.
  enabled: false
  # Needs the Prometheus Operator.
  podMonitor:
    enabled: false
    labels: {}
    annotations: {}
    # Prometheus's own by default.
    interval: ""

# The Job that sets up access control, and the pod of `helm test`.
jobs:
  resources:
    requests: {cpu: 20m, memory: 32Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}
  topologySpreadConstraints: []
  schedulerName: ""
  runtimeClassName: ""
  dnsConfig: {}
  labels: {}
  annotations: {}
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  extraInitContainers: []
  serviceAccountName: ""

# For all pods. Set the three ids to null if your platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 100
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Overrides the settings of the chart's containers: a read-only root, and no privileges or capabilities.
containerSecurityContext: {}
