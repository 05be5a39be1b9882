# A complete installation on one machine, to look at: clients that send one session per
# call, ferry, a cluster of three nodes, Prometheus and Grafana.
#
#   docker compose -f deploy/compose.yaml up --build          (or podman compose)
#   docker compose -f deploy/compose.yaml --profile load up   with the clients
#
# ferry's page is then at http://127.0.0.1:9901, and Grafana at http://127.0.0.1:3000.
# The first build compiles RocksDB, which takes a while. To make a backup of the cluster:
#
#   docker compose -f deploy/compose.yaml exec node1 \
#     /usr/bin/ferry snapshot save --admin 127.0.0.1:9901 --to /data/monday.backup
#   docker compose -f deploy/compose.yaml cp node1:/data/monday.backup .
name: ferry

x-ferry: &ferry
  image: ferry
  # node1 builds the image for all. A registry's image of this name would be someone else's.
  pull_policy: never
  # The image runs as an unprivileged user and writes only to /data.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # SIGTERM drains, within 30 s.
  stop_grace_period: 40s

x-node: &node
  <<: *ferry
  mem_limit: 1g

services:
  node1:
    <<: *node
    build: {context: .., dockerfile: deploy/Containerfile}
    command: [node, --config, /etc/ferry/node1.yaml]
    # Whom `ferry cluster` asks when it is run in this container.
    environment: {FERRY_NODE: "172.31.77.11:1328"}
    volumes: ["./compose:/etc/ferry:ro", "node1:/data"]
    networks: {ferry: {ipv4_address: 172.31.77.11}}
    healthcheck: &health
      # The image has no shell, so this calls the binary itself.
      test: [CMD, /usr/bin/ferry, cluster, status, --ready, --node, "172.31.77.11:1328"]
      interval: 5s
      start_period: 20s

  node2:
    <<: *node
    command: [node, --config, /etc/ferry/node2.yaml]
    environment: {FERRY_NODE: "172.31.77.12:1328"}
    volumes: ["./compose:/etc/ferry:ro", "node2:/data"]
    networks: {ferry: {ipv4_address: 172.31.77.12}}
    healthcheck:
      <<: *health
      test: [CMD, /usr/bin/ferry, cluster, status, --ready, --node, "172.31.77.12:1328"]

  node3:
    <<: *node
    command: [node, --config, /etc/ferry/node3.yaml]
    environment: {FERRY_NODE: "172.31.77.13:1328"}
    volumes: ["./compose:/etc/ferry:ro", "node3:/data"]
    networks: {ferry: {ipv4_address: 172.31.77.13}}
    healthcheck:
      <<: *health
      test: [CMD, /usr/bin/ferry, cluster, status, --ready, --node, "172.31.77.13:1328"]

  proxy:
    <<: *ferry
    command: [proxy, --policy, /etc/ferry/policy.yaml]
    mem_limit: 512m
    volumes: ["./compose:/etc/ferry:ro"]
    # On loopback only, since neither port asks for authentication.
    ports: ["127.0.0.1:1229:1229", "127.0.0.1:9901:9901"]
    networks: {ferry: {ipv4_address: 172.31.77.10}}
    depends_on: [node1, node2, node3]

  # Clients as they were before ferry: one session per call, for 15 minutes. The three nodes
  # store less than 5 GB, since another run overwrites the same sessions.
  load:
    <<: *ferry
    profiles: [load]
    restart: "no"
    command:
      - bench
      - create-session
      - --host=172.31.77.10
      - --port=1229
      - --form=legacy
      - --concurrency=200
      - --rate=2000
      - --count=1800000
      - --client-id-prefix=compose
    networks: [ferry]
    depends_on: [proxy]

  prometheus:
    image: docker.io/prom/prometheus:v3.2.1
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    restart: unless-stopped
    mem_limit: 512m
    volumes:
      - ./compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
    networks: [ferry]

  grafana:
    image: docker.io/grafana/grafana:11.6.0
    restart: unless-stopped
    mem_limit: 512m
    environment:
      # Anybody may look: Grafana listens on loopback, and shows one dashboard.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /dashboards/ferry.json
    volumes:
      - ./compose/datasource.yaml:/etc/grafana/provisioning/datasources/ferry.yaml:ro
      - ./grafana:/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    networks: [ferry]
    depends_on: [prometheus]

networks:
  ferry:
    ipam:
      config:
        - subnet: 172.31.77.0/24

volumes:
  node1: {}
  node2: {}
  node3: {}
  prometheus: {}
  grafana: {}
