expect: A timer stops the upstream for 40 ms, twice a second. These pauses are no reason to send more.
plant: { base_ms: 0.5, entry_us: 4, jitter: 0.2, delay_ms: 4, delay_jitter: 0.2, stall: { every_s: 0.5, for_ms: 40 } }
loads:
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
  - { name: over300, kind: { open: { share: 3.0 } }, grain: 20, deadline_ms: 100 }
seconds: 30
warmup: 8
vary: 0.25
hold: { throughput_ratio: [0.95, 1.05] }
