expect: On a busy machine the next batch leaves long after an answer; another one has to wait upstream.
plant: { entry_us: 200, delay_ms: 3, delay_jitter: 1.0 }
loads:
  - { name: closed4k, kind: { closed: { clients: 4000 } }, grain: 10 }
  - { name: over300, kind: { open: { share: 3.0 } }, grain: 10, deadline_ms: 1000 }
  - { name: open60, kind: { open: { share: 0.60 } }, grain: 2 }
seconds: 30
warmup: 6
turnaround_ms: 5
vary: 0.25
hold: { throughput_ratio: [0.97, 1.05] }
