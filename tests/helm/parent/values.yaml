ferry:
  gateway: {enabled: false}
  sidecar: {enabled: true}
  policy: |
    version: 2
    upstream: {endpoints: ["http://orders:50051"]}
    descriptors: [orders.proto]
    methods:
      - {selector: shop.Orders/Place, batched_field: ids, on_duplicate_key: keep}
  descriptors:
    protos:
      orders.proto: |
        syntax = "proto3";
        package shop;
        service Orders { rpc Place(Basket) returns (Receipt); }
        message Basket { repeated string ids = 1; }
        message Receipt {}
