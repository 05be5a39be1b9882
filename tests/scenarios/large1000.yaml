expect: Full batches of 1,000, and a serial stage behind the proposer.
plant: { base_ms: 2, entry_us: 3, jitter: 0.2, delay_ms: 3, delay_jitter: 0.4, apply: { base_ms: 0.5, entry_us: 2 } }
loads:
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
  - { name: open60, kind: { open: { share: 0.60 } }, grain: 20 }
batch: 1000
seconds: 20
warmup: 5
vary: 0.7
hold: { throughput_ratio: [0.9, 1.05] }
