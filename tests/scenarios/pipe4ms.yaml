expect: The limit covers the network path in both directions.
plant: { base_ms: 0.5, entry_us: 4, jitter: 0.2, delay_ms: 4, delay_jitter: 0.2, apply: { base_ms: 0.2, entry_us: 3 } }
loads:
  - { name: closed4k, kind: { closed: { clients: 4000 } }, grain: 10 }
  - { name: open5, kind: { open: { share: 0.05 } }, grain: 2 }
  - { name: open30, kind: { open: { share: 0.30 } }, grain: 2 }
  - { name: open60, kind: { open: { share: 0.60 } }, grain: 2 }
  - { name: open85, kind: { open: { share: 0.85 } }, grain: 2 }
  - { name: over300, kind: { open: { share: 3.0 } }, grain: 20, deadline_ms: 1000, leave: 0.2, patience_ms: 1000 }
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
  - { name: leavers60, kind: { open: { share: 0.60 } }, grain: 5, leave: 0.5, patience_ms: 20 }
seconds: 15
warmup: 4
vary: 0.25
hold: { throughput_ratio: [0.95, 1.05] }
