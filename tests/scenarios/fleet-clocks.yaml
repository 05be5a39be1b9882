expect: Eight sidecars as in fleet.yaml, whose clocks are 20 ms apart, as NTP leaves them on a bad day.
plant: { base_ms: 0.5, entry_us: 4, jitter: 0.2, delay_ms: 4, delay_jitter: 0.2, apply: { base_ms: 0.2, entry_us: 3 } }
loads:
  - { name: closed32k, kind: { closed: { clients: 32000 } }, grain: 20 }
sidecars: 8
clocks_ms: 20
seconds: 20
warmup: 5
vary: 0.25
