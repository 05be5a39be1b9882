expect: One answer in 200 hangs for two seconds, and must hold up no other.
plant: { base_ms: 1.5, entry_us: 10, jitter: 0.2, delay_ms: 4, delay_jitter: 0.1, hang: { share: 0.005, for_ms: 2000 } }
loads:
  - { name: closed4k, kind: { closed: { clients: 4000 } }, grain: 20 }
  - { name: open60, kind: { open: { share: 0.6 } }, grain: 10 }
seconds: 30
warmup: 5
vary: 0.2
