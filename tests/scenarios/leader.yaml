expect: Now and then the plant has no leader; once there is one, the throughput is soon back.
plant: { base_ms: 0.5, entry_us: 4, jitter: 0.2, delay_ms: 4, delay_jitter: 0.2, outage: { every_s: 20, for_ms: 1500 } }
loads:
  - { name: closed4k, kind: { closed: { clients: 4000 } }, grain: 10 }
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
seconds: 45
warmup: 5
vary: 0.25
hold: { throughput_ratio: [0.9, 1.05] }
