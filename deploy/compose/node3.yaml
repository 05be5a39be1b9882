# Node 3 of the cluster in deploy/compose.yaml. The addresses are those of its own
# network. Nobody else is on it, so the nodes talk to each other without TLS.
version: 1
cluster: compose
node: 3
data_dir: /data/node
listen: {address: "172.31.77.13:1228"}
# On all addresses, so on loopback too: from there a backup can be made, as
# compose.yaml shows.
admin: {address: "0.0.0.0:9901"}
# Safe without TLS: the port is not published, and only compose.yaml's containers and their host are
# on the network.
peer: {address: "172.31.77.13:1328", trusted_network: true}
members:
  1: 172.31.77.11:1328
  2: 172.31.77.12:1328
  3: 172.31.77.13:1328
