expect: Eight sidecars get their callers one after the other. None takes the queue of those before it for the length of the path.
plant: { base_ms: 0.6, entry_us: 5, jitter: 0.4, delay_ms: 1, delay_jitter: 0.3 }
loads:
  - { name: closed16k, kind: { closed: { clients: 16000 } }, grain: 50 }
sidecars: 8
join_s: 6
seconds: 30
warmup: 10
vary: 0.25
hold: { throughput_ratio: [0.98, 1.05] }
