expect: Beyond twenty batches, each further one slows all of them down.
plant: { base_ms: 2, entry_us: 10, jitter: 0.2, delay_ms: 10, delay_jitter: 0.2, collapse: { beyond: 20, per_batch: 0.02 } }
loads:
  - { name: closed4k, kind: { closed: { clients: 4000 } }, grain: 10 }
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
  - { name: open5, kind: { open: { share: 0.05 } }, grain: 5 }
  - { name: open30, kind: { open: { share: 0.30 } }, grain: 5 }
  - { name: open60, kind: { open: { share: 0.60 } }, grain: 5 }
  - { name: open85, kind: { open: { share: 0.85 } }, grain: 5 }
  - { name: over300, kind: { open: { share: 3.0 } }, grain: 20, deadline_ms: 1000, leave: 0.2, patience_ms: 1000 }
seconds: 20
warmup: 5
vary: 0.25
hold: { throughput_ratio: [0.87, 1.1] }
