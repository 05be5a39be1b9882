expect: Sixteen workers with no queue. A seventeenth batch gets RESOURCE_EXHAUSTED, so latency never shows the limit.
plant: { base_ms: 10, entry_us: 50, jitter: 0.3, delay_ms: 1, workers: 16, reject_beyond: 16 }
loads:
  - { name: closed8k, kind: { closed: { clients: 8000 } }, grain: 50 }
  - { name: open60, kind: { open: { share: 0.6 } }, grain: 20 }
seconds: 30
warmup: 5
vary: 0.2
