# A cluster of three ferry nodes (Kubernetes 1.30 and later). Any node takes any call, at
# `ferry:1228`. Put the sidecars of kubernetes-sidecar.yaml in front, with
# `endpoints: ["http://ferry:1228"]` and without `leader_hint`, `broadcast` and `validate`.
#
# The nodes find each other by the pods' names, which stay when addresses change. Without
# `tls`, only the NetworkPolicy below keeps strangers from the peers' port. Use a network
# plugin that enforces it, or certificates (docs/store/cluster.md).
#
# In a cluster whose pods have IPv6 addresses only, write "[::]:1328" for 0.0.0.0:1328, and
# likewise for the other ports.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ferry-nodes
data:
  # Each pod has a file under its own name, so no node has to guess which one it is.
  ferry-0.yaml: |
    version: 1
    cluster: ferry
    node: 1
    data_dir: /data/node
    listen: {address: "0.0.0.0:1228"}
    admin: {address: "0.0.0.0:9901"}
    peer:
      address: 0.0.0.0:1328
      # tls: {cert: /etc/ferry-tls/tls.crt, key: /etc/ferry-tls/tls.key, ca: /etc/ferry-tls/ca.crt}
    members:
      1: ferry-0.ferry-peers:1328
      2: ferry-1.ferry-peers:1328
      3: ferry-2.ferry-peers:1328
  ferry-1.yaml: |
    version: 1
    cluster: ferry
    node: 2
    data_dir: /data/node
    listen: {address: "0.0.0.0:1228"}
    admin: {address: "0.0.0.0:9901"}
    peer:
      address: 0.0.0.0:1328
      # tls: {cert: /etc/ferry-tls/tls.crt, key: /etc/ferry-tls/tls.key, ca: /etc/ferry-tls/ca.crt}
    members:
      1: ferry-0.ferry-peers:1328
      2: ferry-1.ferry-peers:1328
      3: ferry-2.ferry-peers:1328
  ferry-2.yaml: |
    version: 1
    cluster: ferry
    node: 3
    data_dir: /data/node
    listen: {address: "0.0.0.0:1228"}
    admin: {address: "0.0.0.0:9901"}
    peer:
      address: 0.0.0.0:1328
      # tls: {cert: /etc/ferry-tls/tls.crt, key: /etc/ferry-tls/tls.key, ca: /etc/ferry-tls/ca.crt}
    members:
      1: ferry-0.ferry-peers:1328
      2: ferry-1.ferry-peers:1328
      3: ferry-2.ferry-peers:1328
---
# For the nodes among themselves: a name for each pod, even before it is ready, since the
# pods have to find each other to found the cluster, and are ready only after that.
apiVersion: v1
kind: Service
metadata:
  name: ferry-peers
  labels: {app: ferry}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: ferry}
  ports:
    - {name: peer, port: 1328}
---
# For the clients. Its name stands for every ready pod, and a sidecar uses them all. If the
# Service had an address of its own, a connection would stay with one pod, even with one that
# takes no calls any more.
apiVersion: v1
kind: Service
metadata:
  name: ferry
  labels: {app: ferry}
spec:
  clusterIP: None
  selector: {app: ferry}
  ports:
    - {name: grpc, port: 1228, appProtocol: kubernetes.io/h2c}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ferry
  labels: {app: ferry}
spec:
  serviceName: ferry-peers
  replicas: 3
  # Start all pods at once: a new cluster is founded only when all three answer. An update
  # still replaces one pod at a time, but even while another is out. So change the pods only
  # while all are ready (docs/store/cluster.md, "Upgrading the nodes").
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: ferry}
  template:
    metadata:
      labels: {app: ferry}
    spec:
      automountServiceAccountToken: false
      # Enough for preStop and then ferry's drain, of 30 s at most.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Two nodes on one machine are lost together, and with them the majority.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: ferry}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: ferry}
      containers:
        - name: ferry
          image: registry.example/ferry:0.2.0
          args: [node, --config, /etc/ferry/$(POD_NAME).yaml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: FERRY_LOG_FORMAT, value: json}
            # The peer port has no TLS. That is safe only because the NetworkPolicy below admits
            # nobody but the nodes there. Remove this variable if you set `tls`.
            - {name: FERRY_TRUSTED_NETWORK, value: "true"}
            # Each thread takes memory, and without a CPU limit their number follows the machine.
            - {name: TOKIO_WORKER_THREADS, value: "4"}
            # Whom `ferry cluster` asks when it is run in this pod.
            - {name: FERRY_NODE, value: "$(POD_NAME).ferry-peers:1328"}
          ports:
            - {name: grpc, containerPort: 1228}
            - {name: peer, containerPort: 1328}
            # prometheus/kubernetes.yml finds the port by this name.
            - {name: admin, containerPort: 9901}
          # At its start a node reads its log before it answers. This asks /live and not
          # /ready, which also waits for the other nodes.
          startupProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 2
            failureThreshold: 300
          # A node is not ready while it knows no leader, or drains.
          readinessProbe:
            httpGet: {path: /ready, port: admin}
            periodSeconds: 5
          # /live says only that the process runs: a restart would not help a node that has
          # lost its peers.
          livenessProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 10
            failureThreshold: 6
          lifecycle:
            # Time for new calls to go elsewhere before this node refuses them.
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: "1", memory: 512Mi}
            # No CPU limit: to the other nodes, a throttled leader looks like a lost one.
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/ferry, readOnly: true}
            - {name: data, mountPath: /data}
      volumes:
        - name: config
          configMap: {name: ferry-nodes}
  # Keep the data for pods that come back. A node that has lost its data must be removed
  # and added again (docs/store/cluster.md).
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
---
# Two of three nodes are the majority, so a drain of machines may take one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ferry
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ferry}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ferry
spec:
  podSelector:
    matchLabels: {app: ferry}
  policyTypes: [Ingress, Egress]
  ingress:
    # Votes, appends and snapshots, from the nodes only.
    - from:
        - podSelector:
            matchLabels: {app: ferry}
      ports:
        - {port: peer}
    # Calls, from pods of this namespace that have this label.
    - from:
        - podSelector:
            matchLabels: {ferry-client: "true"}
      ports:
        - {port: grpc}
    # Scrapes. Probes come from the machine itself, which is always admitted.
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports:
        - {port: admin}
  egress:
    - to:
        - podSelector:
            matchLabels: {app: ferry}
      ports:
        - {port: peer}
    # Name lookups, to anywhere: in many clusters a cache on the machine itself answers them,
    # which no selector matches.
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
