# ferry as a native sidecar (Kubernetes 1.30 and later). It listens before the application's
# container starts, and is stopped after it, so the last calls of a draining application are
# still answered.
#
# The application here is a RobustMQ broker of v0.4.6 or later, without the meta role. Never point a
# node with that role at ferry: it uses `meta_addrs` for its Raft peers too. The meta service must
# be v0.3.4 or later. Read docs/services/robustmq.md, and replace the names that contain `example`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ferry-policy
data:
  policy.yaml: |
    version: 2
    listen:
      - address: 127.0.0.1:1229
    # Probes come from the machine, so this port listens beyond loopback. Requests that
    # change ferry (reload, drain, log level) are refused from there all the same. In a
    # cluster whose pods have IPv6 addresses only, write "[::]:9901".
    admin: {address: "0.0.0.0:9901"}
    upstream:
      # Every member of the meta service, by the address that the members know each other by.
      # Only the leader takes writes, and a connection to a Service may end at any member.
      endpoints:
        - http://meta-0.meta-service.example.svc:1228
        - http://meta-1.meta-service.example.svc:1228
        - http://meta-2.meta-service.example.svc:1228
      # Who leads is found in the members' errors (docs/services/robustmq.md).
      leader_hint: 'forward request to: (?:None|.*rpc_addr: "([^"]+)")[^\]]*$|currently the raft[^\]]*$'
      # Only the metadata group's leader counts a heartbeat, but every member answers OK.
      broadcast: [meta.service.common.MetaServiceService/Heartbeat]
      # One session or subscription that RobustMQ cannot decode stops its Raft group permanently.
      validate: robustmq-v0.3.4
      # After a lost connection, clients of these methods get UNAVAILABLE and may retry.
      idempotent:
        - meta.service.common.MetaServiceService/ClusterStatus
        - meta.service.common.MetaServiceService/NodeList
        - meta.service.common.MetaServiceService/Heartbeat
        - meta.service.common.MetaServiceService/GetResourceConfig
        - meta.service.common.MetaServiceService/GetOffsetData
        - meta.service.common.MetaServiceService/ListSchema
        - meta.service.common.MetaServiceService/ListBindSchema
        - meta.service.common.MetaServiceService/ListTenant
        - meta.service.common.MetaServiceService/ListShareGroup
        - meta.service.common.MetaServiceService/ListShareGroupMember
        - meta.service.common.MetaServiceService/Get
        - meta.service.common.MetaServiceService/Exists
        - meta.service.common.MetaServiceService/GetPrefix
        - meta.service.mqtt.MqttService/ListUser
        - meta.service.mqtt.MqttService/ListSession
        - meta.service.mqtt.MqttService/ListTopic
        - meta.service.mqtt.MqttService/ListAcl
        - meta.service.mqtt.MqttService/ListBlacklist
        - meta.service.mqtt.MqttService/ListTopicRewriteRule
        - meta.service.mqtt.MqttService/ListSubscribe
        - meta.service.mqtt.MqttService/ListConnectors
        - meta.service.mqtt.MqttService/ListAutoSubscribeRule
        - meta.service.journal.EngineService/ListShard
        - meta.service.journal.EngineService/ListSegment
        - meta.service.journal.EngineService/ListSegmentMeta
        - meta.service.amqp.AmqpService/ListExchange
        - meta.service.amqp.AmqpService/ListQueue
        - meta.service.amqp.AmqpService/ListBinding
        - meta.service.kafka.KafkaService/GetCoordinatorLeader
        - meta.service.kafka.KafkaService/ListKafkaQuota
        - meta.service.kafka.KafkaService/ListKafkaDelegationToken
        - meta.service.kafka.KafkaService/ListScramCredential
        - meta.service.mq9.Mq9Service/ListMail
        - meta.service.mq9.Mq9Service/ListAgent
        - meta.service.mq9.Mq9Service/SearchAgent
        - meta.service.nats.NatsService/ListNatsSubscribe
      # Leaves a member whose process stands still (docs/services/robustmq.md).
      connections: {keep_alive: 3s}
    metadata: {ignore: [baggage, user-agent], call_ids: [x-request-id]}
    # Unfinished messages and unread answers must fit into the container's memory.
    guards: {max_unfinished_bytes: 32MiB}
    # RobustMQ's clients try again after UNAVAILABLE and give up on others.
    shed: {status: UNAVAILABLE, pushback: true}
    methods:
      # If the meta service's `data_raft_group_num` is above 1, add `window: {max_entries: 1}`;
      # docs/services/robustmq.md says why.
      - selector: meta.service.mqtt.MqttService/CreateSession
        # A batch is one Raft proposal, as a single call is.
        cheap_entries: true
        batched_field: sessions
        lift:
          from: OldCreateSession
          fields: {client_id: client_id, session: session}
        entry_key: [client_id]
        on_duplicate_key: keep  # the server takes one client twice in a batch
        require: [client_id, session]
        reply: replicate
        # Resends a batch that was certainly not applied. That covers an election of ferry's own
        # nodes, but not one of RobustMQ, which times out after 10 to 20 s.
        on_error: {retry: {attempts: 16, on: [UNAVAILABLE], idempotent: true}}
        queue: {max_wait: 5s}  # as long as RobustMQ's clients wait for one attempt
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: example-broker
spec:
  replicas: 1
  selector:
    matchLabels: {app: example-broker}
  template:
    metadata:
      # The second label admits the pod to the nodes of kubernetes-cluster.yaml.
      labels: {app: example-broker, ferry-client: "true"}
      # Only for pods that Istio adds its proxy to. That proxy answers the probes below, so it has
      # to start before ferry. Without this key it may start after ferry, and then neither does.
      annotations: {sidecar.istio.io/nativeSidecar: "true"}
    spec:
      automountServiceAccountToken: false
      # Enough for the application's own drain and then ferry's, of 30 s at most.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: ferry
          image: registry.example/ferry:0.2.0
          # This makes the init container a sidecar.
          restartPolicy: Always
          args: [proxy, --policy, /etc/ferry/policy.yaml]
          env:
            # Each thread takes memory, and without a CPU limit their number follows the machine.
            - {name: TOKIO_WORKER_THREADS, value: "2"}
          ports:
            # prometheus/kubernetes.yml finds the port by this name.
            - {name: admin, containerPort: 9901}
          # The application's container starts once this has succeeded. /live says only that
          # ferry itself runs, and does not depend on the upstream.
          startupProbe:
            periodSeconds: 1
            httpGet: {path: /live, port: admin}
            failureThreshold: 60
            # Instead, for an application that cannot start without the upstream. New pods, and
            # those whose sidecar is restarted, then wait for the upstream: for up to a day, since
            # another restart would not bring it back.
            # httpGet: {path: /ready, port: admin}
            # failureThreshold: 86400
          # There is no readinessProbe on purpose. A sidecar's readiness counts for its pod, and
          # /ready depends on the upstream: while that is away, every pod would leave its
          # Services, even for work that does not need the upstream. Let the application's own
          # probe decide.
          livenessProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 10
            failureThreshold: 3
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            # No CPU limit: throttling adds latency to every call of the pod.
            # The memory limit is ferry's budget (docs/deployment.md, "Memory budget").
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: ferry-policy, mountPath: /etc/ferry, readOnly: true}
      containers:
        - name: broker
          image: registry.example/broker:1.0.0
          env:
            # ferry first, then every member: with a single entry, topics get one replica. It takes
            # effect only if the broker's server.toml has `meta_addrs`, on one line.
            - name: ROBUST_MQ_SERVER_META_ADDRS
              value: >-
                { 0 = "127.0.0.1:1229",
                1 = "meta-0.meta-service.example.svc:1228",
                2 = "meta-1.meta-service.example.svc:1228",
                3 = "meta-2.meta-service.example.svc:1228" }
          # Where the application is called. The NetworkPolicy below names the same ports.
          ports:
            - {name: mqtt, containerPort: 1883}
          lifecycle:
            # Time for the application's callers to go elsewhere before it refuses them. ferry
            # itself needs no preStop: it is stopped when this container has ended.
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 500m, memory: 256Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: ferry-policy
          configMap: {name: ferry-policy}
---
# The admin port is open beyond loopback for probes and scrapes, and nobody else needs it.
# All other ports are the application's, and the last rule keeps them open to everybody.
#
# Leave that rule out if another policy for ingress selects these pods already, such as one
# that denies all by default. Policies add up, so the rule would undo what that one forbids.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: example-broker-ferry
spec:
  podSelector:
    matchLabels: {app: example-broker}
  policyTypes: [Ingress]
  ingress:
    # Scrapes only. Probes come from the machine itself, which is always admitted.
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports:
        # By number: not every network plugin knows the port names of init containers.
        - {port: 9901}
    # The application's ports: see above. Name those on which it is called by themselves, too:
    # some network plugins, such as older versions of Cilium, do not know `endPort`, and open only
    # the first port of a range.
    - ports:
        - {port: 1883}
        - {port: 1, endPort: 9900}
        - {port: 9902, endPort: 65535}
        - {protocol: UDP}
        - {protocol: SCTP}
