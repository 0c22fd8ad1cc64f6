# docs/kubernetes.md describes the installation. The name of the release is the name of its objects, and the nodes are
# named RELEASE-0, RELEASE-1, and so on. Each node needs a Secret with its own name.

# The number of nodes. Run `rookery cluster remove` before you lower it.
replicas: 3

image:
  repository: rookery
  # The default is the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The cluster.toml from `rookery init`. Pass it with --set-file, and only for the installation.
formation: ""

# The rookery.toml of all nodes. The chart sets [node], [listen], [advertise], [formation], the certificate and the
# master key itself.
config: |
  [log]
  format = "json"

# The entries of each node's Secret that contain its master key, and the new key during a rotation.
masterKey:
  current: master.key
  next: ""

# Takes the node certificates from cert-manager instead of the nodes' Secrets.
certManager:
  enabled: false
  issuerRef:
    name: ""
    kind: Issuer
    group: cert-manager.io
  duration: 2160h
  # Nodes warn about a certificate that expires within 30 days.
  renewBefore: 1080h
  # `kubectl port-forward` needs localhost.
  extraDnsNames: [localhost]

# Kubernetes cannot change these after the installation.
storage:
  size: 30Gi
  # The default is the default StorageClass.
  className: ""

# A node uses an eighth of the memory limit as its cache.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

clusterDomain: cluster.local
# If set, clients reach each node at NODE.clientDomain:7443 instead of its name inside Kubernetes.
clientDomain: ""
# Use "[::]" for IPv6.
listenAddress: 0.0.0.0

networkPolicy:
  enabled: true
  # NetworkPolicy peers that may connect to the client port. The default is every pod of the namespace.
  clients:
    - podSelector: {}
  # NetworkPolicy peers that may read the metrics.
  monitoring: []

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
  interval: 15s

# No two nodes share a value of this host label. With "", they may run on one host.
antiAffinityKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""

# The time for a restarted node to catch up before an update stops the next one.
minReadySeconds: 30
# With OnDelete, an update changes only the pods that you delete.
updateStrategy: RollingUpdate

podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  # The node reads its keys and creates its data folder through this group.
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

extraVolumes: []
extraVolumeMounts: []
