expect: Four sidecars share an upstream whose times scatter by about their own size. It looks to each of them, now and then, as if it were alone.
plant: { base_ms: 0.8, entry_us: 4, jitter: 1.0, delay_ms: 4, delay_jitter: 0.6 }
loads:
  - { name: closed32k, kind: { closed: { clients: 32000 } }, grain: 50 }
sidecars: 4
seconds: 30
warmup: 8
vary: 0.25
hold: { throughput_ratio: [0.95, 1.05] }
