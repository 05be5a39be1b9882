# Five nodes on IPv6 with mutual TLS, behind a gateway.
bindAddress: "[::]"
cluster:
  enabled: true
  replicas: 5
  config: {groups: 4, election: {heartbeat: 300ms, min: 3s, max: 4s}}
  tlsSecret: peers-tls
  storage: {size: 100Gi, className: fast}
  podSpec: {affinity: {}, nodeSelector: {disk: ssd}}
