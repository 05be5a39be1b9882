expect: The network path takes half as long as the server does. Two batches in flight keep it busy, and a third only waits.
plant: { base_ms: 1.5, entry_us: 5, jitter: 0.15, delay_ms: 1.1, delay_jitter: 0.2 }
loads:
  - { name: closed4k, kind: { closed: { clients: 4000 } }, grain: 20 }
seconds: 15
warmup: 4
vary: 0.25
hold: { throughput_ratio: [0.97, 1.05] }
