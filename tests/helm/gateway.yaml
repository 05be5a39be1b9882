# A gateway with TLS and every source of descriptors.
policy: |
  version: 2
  listen:
    - address: 127.0.0.1:1229
      tls: {cert: /etc/ferry-secrets/gateway-tls/tls.crt, key: /etc/ferry-secrets/gateway-tls/tls.key}
  upstream: {endpoints: ["http://127.0.0.1:50051"]}
  descriptors: [protos, protos/shop/orders.proto, log.pb, library.proto]
  methods:
    - selector: shop.Orders/Place
      batched_field: orders
      mode: off
      on_error: {retry: {on: [UNAVAILABLE], idempotent: true}}
    - {selector: log.Log/Append, batched_field: lines, on_duplicate_key: keep}
endpoints: ["http://orders-0:50051", "http://orders-1:50051"]
descriptors:
  protos:
    protos/shop/order.proto: |
      syntax = "proto3";
      package shop;
      message Order { string id = 1; }
    protos/shop/orders.proto: |
      syntax = "proto3";
      package shop;
      import "shop/order.proto";
      service Orders { rpc Place(Basket) returns (Receipt); }
      message Basket { repeated Order orders = 1; }
      message Receipt {}
  sets:
    # package log; service Log { rpc Append(Lines) returns (Done); }
    # message Lines { repeated string lines = 1; } message Done {}
    log.pb: |
      CmAKCWxvZy5wcm90bxIDbG9nIhYKBUxpbmVzEg0KBWxpbmVzGAEgAygJIgYKBERvbmUyJgoDTG9n
      Eh8KBkFwcGVuZBIKLmxvZy5MaW5lcxoJLmxvZy5Eb25lYgZwcm90bzM=
  configMaps: [library]
secrets: [gateway-tls]
gateway:
  port: 8443
  headless: true
  podAnnotations: {example.com/team: shop}
  podSpec:
    imagePullSecrets: [{name: registry}]
networkPolicy: {enabled: false}
