expect: Eight workers that take 100 ms for a batch.
plant: { base_ms: 100, jitter: 0.05, delay_ms: 0.5, workers: 8 }
loads:
  - { name: closed1500, kind: { closed: { clients: 1500 } }, grain: 8 }
  - { name: open60, kind: { open: { share: 0.6 } }, grain: 2 }
batch: 32
seconds: 60
warmup: 10
vary: 0.2
hold: { throughput_ratio: [0.95, 1.05] }
