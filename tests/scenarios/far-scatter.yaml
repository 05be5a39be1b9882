expect: A sidecar is alone at the end of a long path, and latencies scatter. It cannot soon tell that it is alone, and that costs it little.
plant: { base_ms: 0.23, entry_us: 45, jitter: 0.7, delay_ms: 32, delay_jitter: 0.25 }
loads:
  - { name: closed4k, kind: { closed: { clients: 4000 } }, grain: 10 }
batch: 50
seconds: 20
warmup: 4
vary: 0.25
hold: { throughput_ratio: [0.96, 1.05] }
