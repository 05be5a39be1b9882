expect: The network path becomes twice as long.
plant:
  base_ms: 0.5
  entry_us: 4
  jitter: 0.3
  delay_ms: 5
  delay_jitter: 0.3
  steps: [{ at_s: 10.2, factor: 1, delay: 2.2 }]
loads:
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
seconds: 20
warmup: 5
vary: 0.25
hold: { throughput_ratio: [0.85, 1.05] }
