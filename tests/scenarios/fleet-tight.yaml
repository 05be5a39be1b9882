expect: Eight sidecars are overloaded, and callers wait for four times what an unloaded answer takes. Each would gain by sending more, until every answer comes too late.
plant: { base_ms: 0.5, entry_us: 4, jitter: 0.2, delay_ms: 4, delay_jitter: 0.2 }
loads:
  - { name: over300, kind: { open: { share: 3.0 } }, grain: 10, deadline_ms: 20 }
sidecars: 8
seconds: 20
warmup: 6
vary: 0.1
