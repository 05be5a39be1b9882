expect: At 8 s the leader is elsewhere, and the network path six times as long. No queue is mistaken for it, nor it for a queue.
plant: { base_ms: 0.5, entry_us: 4, jitter: 0.2, delay_ms: 4, delay_jitter: 0.2, steps: [{ at_s: 8, factor: 1, delay: 6 }] }
loads:
  - { name: closed20k, kind: { closed: { clients: 20000 } }, grain: 10 }
  - { name: open50, kind: { open: { share: 0.50 } }, grain: 5 }
  - { name: open15, kind: { open: { share: 0.15 } }, grain: 3 }
seconds: 20
warmup: 4
vary: 0.25
hold: { throughput_ratio: [0.9, 1.05] }
