expect: The upstream may use half of a core, and so stands still for 50 ms of each 100. More in flight would only queue.
plant: { base_ms: 0.5, entry_us: 4, jitter: 0.2, delay_ms: 1, delay_jitter: 0.2, stall: { every_s: 0.1, for_ms: 50 } }
loads:
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
  - { name: over300, kind: { open: { share: 3.0 } }, grain: 20, deadline_ms: 100 }
seconds: 30
warmup: 8
vary: 0.25
hold: { throughput_ratio: [0.95, 1.05] }
