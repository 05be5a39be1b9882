# Upstreams with room: ferry must stay out of the way.
costly_entries:
  upstream: {workers: 24}
  loads: {calls: {rate: 200, entry_ms: 30}}
costly_entries_wide:
  upstream: {workers: 200}
  loads: {calls: {callers: 150, entry_ms: 50}}
long_path:
  upstream: {net_ms: 150}
  loads: {calls: {rate: 400, fixed_ms: 5}}
scatter:
  loads: {calls: {rate: 200, fixed_ms: 40, jitter: 0.7}}
bursts:
  loads: {calls: {burst: 80, every_s: 1, fixed_ms: 10, entry_ms: 30}}
calls_get_costlier:
  upstream: {workers: 64}
  loads:
    cheap: {rate: 150, entry_ms: 10, until_s: 2}
    costly: {rate: 150, entry_ms: 80, from_s: 2}
calls_get_costlier_twice:
  upstream: {workers: 64}
  warmup_s: 12
  seconds: 25
  loads:
    cheap: {rate: 150, entry_ms: 10, until_s: 2}
    costly: {rate: 150, entry_ms: 30, from_s: 2, until_s: 4}
    # The limit closes, and its probes show in the tail.
    costlier: {rate: 150, entry_ms: 90, from_s: 4, expect: {p99_ms: 800}}
slow_from_the_start:
  warmup_s: 0
  loads: {calls: {limited: true, callers: 60, fixed_ms: 2500, deadline_s: 20, expect: {p99_ms: 6000}}}
quota:
  upstream: {entries_per_s: 150}
  loads: {calls: {rate: 170, fixed_ms: 50}}

# Upstreams that queue: batching must pay where it can, and cost little where it cannot.
serial:
  upstream: {workers: 1}
  loads: {calls: {callers: 60, fixed_ms: 20, entry_ms: 0.05, expect: {goodput_x: 15}}}
serial_cold:
  upstream: {workers: 1, cold_ms: 700}
  loads: {calls: {callers: 16, fixed_ms: 10, expect: {goodput_x: 4}}}
serial_tenants:
  upstream: {workers: 1}
  loads: {calls: {callers: 80, partitions: 3, fixed_ms: 10, expect: {goodput_x: 8}}}
serial_four_ferries:
  ferries: 4
  upstream: {workers: 1}
  loads: {calls: {callers: 48, fixed_ms: 15, expect: {goodput_x: 3}}}
pool:
  upstream: {workers: 6}
  loads: {calls: {rate: 400, fixed_ms: 40, entry_ms: 0.5, expect: {failed: 0, p50_ms: 90, p99_ms: 200}}}
busy_instances:
  upstream: {workers: 4}
  seconds: 25
  loads: {calls: {callers: 16, entry_ms: 50, expect: {p99_ms: 700}}}
costly_near_capacity:
  upstream: {workers: 8}
  loads: {calls: {rate: 160, entry_ms: 40}}
overload:
  upstream: {workers: 2}
  loads: {calls: {limited: true, rate: 200, fixed_ms: 25, deadline_s: 2, expect: {failed: 0.66, p50_ms: 200}}}
overload_of_entries:
  upstream: {workers: 1}
  loads: {calls: {rate: 300, fixed_ms: 5, entry_ms: 10, deadline_s: 1, expect: {failed: 0.72}}}
patient_callers:
  upstream: {workers: 1}
  loads: {calls: {limited: true, callers: 70, fixed_ms: 10, expect: {failed: 0}}}
patient_beside_hasty:
  upstream: {workers: 1}
  loads:
    patient: {limited: true, callers: 50, fixed_ms: 10, expect: {failed: 0}}
    hasty: {limited: true, rate: 10, fixed_ms: 10, deadline_s: 0.1}

# Several kinds of call.
busy_and_idle_model:
  upstream: {workers: 1}
  loads:
    busy: {callers: 12, partition: 1, partitions: 300, fixed_ms: 50}
    idle: {callers: 2, pool: 1, fixed_ms: 4, from_s: 3}
idle_and_busy_model:
  upstream: {workers: 1}
  warmup_s: 8
  loads:
    busy: {callers: 20, partition: 1, fixed_ms: 60, from_s: 3, expect: {goodput_x: 4}}
    idle: {rate: 50, pool: 1, fixed_ms: 4}
two_serial_groups:
  upstream: {workers: 1}
  loads:
    slow: {callers: 30, fixed_ms: 40, expect: {goodput_x: 5}}
    quick: {callers: 30, method: 1, pool: 1, fixed_ms: 5, expect: {goodput_x: 5}}
one_bottleneck:
  upstream: {workers: 1}
  loads:
    slow: {callers: 20, fixed_ms: 30, expect: {goodput_x: 3}}
    quick: {callers: 20, method: 1, fixed_ms: 3, expect: {goodput_x: 3}}
beside_overload:
  upstream: {workers: 1}
  loads:
    flood: {limited: true, rate: 100, fixed_ms: 30, expect: {failed: 0.75}}
    other: {rate: 20, method: 1, pool: 1, fixed_ms: 5, deadline_s: 0.2}
long_polls:
  loads:
    polls: {limited: true, callers: 50, fixed_ms: 4000, deadline_s: 10}
    quick: {limited: true, rate: 100, fixed_ms: 10}
mostly_long_polls:
  loads:
    polls: {limited: true, callers: 100, fixed_ms: 4000, deadline_s: 10}
    quick: {limited: true, rate: 10, fixed_ms: 10}
tenant_over_quota:
  upstream: {net_ms: 20}
  loads:
    spent: {rate: 80, refused: true}
    others: {rate: 100, partition: 1, partitions: 20, fixed_ms: 60}

# Cheap entries. With one batch in flight each, N sidecars have a median of 1.5 N service times.
cheap_cold_fleet:
  cheap: [0]
  ferries: 20
  warmup_s: 0
  upstream: {workers: 1}
  loads:
    storm: {rate: 200, fixed_ms: 25, entry_ms: 0.05, expect: {failed: 0, p50_ms: 850}}
cheap_fleet_after_quiet:
  cheap: [0]
  ferries: 20
  seconds: 45
  warmup_s: 30
  upstream: {workers: 1}
  loads:
    quiet: {rate: 8, fixed_ms: 25, expect: {failed: 0.01, p50_ms: 900, p99_ms: 2000}}
    storm: {rate: 200, from_s: 30, fixed_ms: 25, entry_ms: 0.05, expect: {failed: 0.01, p50_ms: 850}}
cheap_far_away:
  cheap: [0]
  upstream: {net_ms: 60}
  loads:
    calls: {rate: 300, fixed_ms: 20}
cheap_pool:
  cheap: [0]
  upstream: {workers: 16}
  loads:
    calls: {rate: 200, fixed_ms: 30}
cheap_full_batches:
  cheap: [0]
  seconds: 4
  warmup_s: 2
  loads:
    calls: {callers: 5000, fixed_ms: 200}
cheap_token_each:
  cheap: [0]
  loads:
    calls: {callers: 60, partitions: 100000, fixed_ms: 40}
cheap_few_tenants:
  cheap: [0]
  loads:
    calls: {callers: 60, partitions: 20, fixed_ms: 40}
cheap_tenant_over_quota:
  cheap: [0]
  upstream: {net_ms: 20}
  loads:
    spent: {rate: 80, refused: true}
    others: {rate: 100, partition: 1, partitions: 20, fixed_ms: 60}
cheap_beside_costly:
  cheap: [0]
  upstream: {workers: 32}
  loads:
    cheap: {rate: 200, fixed_ms: 25}
    costly: {callers: 24, method: 1, pool: 1, entry_ms: 40}
