expect: Callers fill ten batches, and the server works on one at a time. Two in flight keep it busy; the others wait here, where their batches still fill.
plant: { base_ms: 4, entry_us: 10, jitter: 0.8, delay_ms: 0.6, delay_jitter: 0.4 }
loads:
  - { name: closed5k, kind: { closed: { clients: 5000 } }, grain: 50 }
batch: 500
seconds: 15
warmup: 4
vary: 0.25
hold: { throughput_ratio: [0.95, 1.05] }
