image:
  repository: registry.example/ferry
  # The chart's appVersion by default. Nodes run TAG; the gateway and the sidecar run TAG-sidecar.
  tag: ""
  # Pins the image of the gateway or the sidecar: sha256:HEX.
  digest: ""
  # Pins the nodes' image.
  clusterDigest: ""
  # Always, IfNotPresent or Never. By default Kubernetes chooses.
  pullPolicy: ""

# The user and group of ferry's containers, and the group of the nodes' volumes. Set an id to ""
# to leave it to the pod, the image or the platform. OpenShift needs that for all three.
ids:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

# The IP address that pods listen on. Write "[::]" if they have only IPv6 addresses.
bindAddress: 0.0.0.0

# The policy of the gateway or the sidecar: --set-file policy=FILE. It is text, because Helm would
# read the key `on` and the value `off` as booleans. This placeholder batches nothing.
policy: |
  version: 2
  upstream: {endpoints: ["http://upstream.example:50051"]}
  metadata: {ignore: [":authority"]}
  methods: []

# Replaces the policy's endpoints. With cluster.enabled, the default is that cluster.
endpoints: []

# Files that appear beside the policy, so that its `descriptors` can use relative paths.
descriptors:
  # Path to .proto text. A path may have folders, for imports.
  protos: {}
  # Path to a descriptor set in base64.
  sets: {}
  # Existing ConfigMaps. Each key becomes a file.
  configMaps: []

# Existing Secrets for the policy's TLS and token files, mounted at /etc/ferry-secrets/NAME/.
secrets: []

# One proxy for many pods. Each replica batches only the calls that it receives, so run few.
gateway:
  enabled: true
  # "" or null leaves the number to an autoscaler.
  replicas: 2
  port: 1229
  # A cluster IP balances connections, not calls. A headless Service resolves to every ready pod,
  # for clients that balance calls themselves.
  headless: false
  # A changed policy rolls the pods, so that an invalid one fails `helm upgrade --atomic`. Old pods
  # keep theirs, in a snapshot (deploy/helm/README.md, "Upgrades and rollbacks").
  # With true, running pods reload it instead, and nothing checks it before the next pod starts.
  hotReload: false
  # Declares that only trusted pods can reach the gateway. A policy with upstream.tls.cert needs this
  # or a listener with client_ca, since whoever connects calls the upstream under that certificate.
  trustedNetwork: false
  # No CPU limit, since throttling delays every call. The memory limit fits the default guards
  # and eight methods with default queues (docs/deployment.md, "Sizing").
  resources:
    requests: {cpu: 500m, memory: 128Mi}
    limits: {memory: 2Gi}
  # As in a container's spec, for example for the policy's ${NAME}. `env` overrides the chart's
  # FERRY_LOG_FORMAT=json, FERRY_OWN_HOSTS and TOKIO_WORKER_THREADS=4; with a CPU limit, the last is
  # not set.
  env: []
  envFrom: []
  # Any label but `app`, which is the selector.
  podLabels: {}
  podAnnotations: {}
  # Adds or replaces fields of the pod's spec, such as nodeSelector or imagePullSecrets.
  podSpec: {}

# For a parent chart that includes the templates ferry.sidecar and ferry.volumes.
sidecar:
  enabled: false
  # The memory limit fits the default guards and two methods with default queues.
  resources:
    requests: {cpu: 100m, memory: 64Mi}
    limits: {memory: 1Gi}
  # As for the gateway, but with 2 threads.
  env: []
  envFrom: []

# The store's cluster (docs/store/cluster.md). Upgrade or roll back only while all its nodes are
# ready (docs/store/cluster.md, "Upgrading the nodes").
cluster:
  enabled: false
  # After the first start, this changes only the pods. Use `ferry cluster` to change the members.
  replicas: 3
  # Further keys of the node file, such as groups or election.
  config: {}
  # An existing Secret with tls.crt, tls.key and ca.crt, for mutual TLS between nodes. The
  # certificate must name every node, as in ferry-0.ferry-peers, for server and client use.
  tlsSecret: ""
  # Declares that only the nodes can reach their peer port, which controls the cluster. That holds if
  # your network plugin enforces networkPolicy. A cluster needs this or tlsSecret.
  trustedNetwork: false
  # An upgrade cannot change these: resize the volume claims themselves.
  storage: {size: 20Gi, className: ""}
  # No CPU limit: to the other nodes, a throttled leader looks like a lost one.
  resources:
    requests: {cpu: "1", memory: 512Mi}
    limits: {memory: 2Gi}
  # As for the gateway.
  env: []
  envFrom: []
  podLabels: {}
  podAnnotations: {}
  # As for the gateway. `affinity: {}` lets nodes share a machine.
  podSpec: {}

# Who may connect to the gateway and the cluster, as NetworkPolicy peers.
networkPolicy:
  enabled: true
  clients:
    - podSelector:
        matchLabels: {ferry-client: "true"}
  # The admin port. The kubelet's probes are always admitted.
  monitoring:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
