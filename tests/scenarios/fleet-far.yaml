expect: Eight sidecars share an upstream at the end of a long network path. None takes the queue of the others for a part of the path.
plant: { base_ms: 1, entry_us: 5, jitter: 0.2, delay_ms: 30, delay_jitter: 0.1 }
loads:
  - { name: closed32k, kind: { closed: { clients: 32000 } }, grain: 50 }
sidecars: 8
seconds: 30
warmup: 8
vary: 0.25
hold: { throughput_ratio: [0.9, 1.05] }
