expect: Full batches of 500, on a plant whose time goes mostly into entries.
plant: { base_ms: 1.2, entry_us: 6, jitter: 0.3, delay_ms: 8, delay_jitter: 0.3 }
loads:
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 50 }
  - { name: open60, kind: { open: { share: 0.60 } }, grain: 10 }
batch: 500
seconds: 20
warmup: 5
vary: 0.7
hold: { throughput_ratio: [0.9, 1.05] }
