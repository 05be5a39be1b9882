expect: Service times scatter widely behind a steady path, so one latency scatters little. The upstream needs room for them all the same.
plant: { base_ms: 0.4, entry_us: 4, jitter: 1.0, delay_ms: 6, delay_jitter: 0.02 }
loads:
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
seconds: 15
warmup: 4
vary: 0.25
hold: { throughput_ratio: [0.9, 1.05] }
