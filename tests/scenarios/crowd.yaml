expect: Twenty-four sidecars share a plant that two batches fill. None takes its own batches, side by side in the queue, for a group commit.
plant: { base_ms: 0.6, entry_us: 5, jitter: 0.4, delay_ms: 1, delay_jitter: 0.3 }
loads:
  - { name: closed48k, kind: { closed: { clients: 48000 } }, grain: 50 }
  - { name: swing, kind: { swing: { low: 0.1, high: 0.8, every_s: 4 } }, grain: 5 }
sidecars: 24
seconds: 30
warmup: 10
vary: 0.25
hold: { throughput_ratio: [0.98, 1.05], latency_ratio: [0.8, 6.0] }
