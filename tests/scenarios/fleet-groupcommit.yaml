expect: Eight sidecars share a group commit, and each keeps as many batches in flight as make its syncs cheap.
plant: { entry_us: 4, base_ms: 0.02, delay_ms: 0.5, delay_jitter: 0.2, group_commit: { from_ms: 0.6, to_ms: 3 } }
loads:
  - { name: closed16k, kind: { closed: { clients: 16000 } }, grain: 50 }
sidecars: 8
seconds: 20
warmup: 8
vary: 0.25
hold: { throughput_ratio: [0.96, 1.05] }
