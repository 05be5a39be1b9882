//! Tests load balancing among replicas that return errors, in a simulation whose times are in
//! milliseconds.

use std::collections::VecDeque;

use tonic::Code::{self, AlreadyExists, InvalidArgument, NotFound, Unauthenticated};

use super::super::{
    balance::{Load, Ready, choose},
    passive_health::ErrorShare,
};

/// How long a run lasts, in milliseconds.
const RUN_MS: usize = 40_000;
/// The number of runs whose results are added up. Each has its own seed.
const RUNS: u64 = 5;

#[derive(Clone, Copy)]
struct Replica {
    workers: usize,
    work_ms: usize,
    /// The codes of the replica's errors, and the percentage of its calls that fail.
    errors: (&'static [Code], usize),
}

/// The fractions of all calls that went to the first replica, and that took over two seconds.
struct Outcome {
    to_first: f64,
    late: f64,
}

/// Simulates one call every `every_ms` milliseconds. Each replica has answered `hits` calls with OK
/// before the run.
fn run(replicas: &[Replica], hits: usize, every_ms: usize) -> Outcome {
    let (mut calls, mut to_first, mut late) = (0_u32, 0_u32, 0_u32);
    for seed in 0..RUNS {
        let mut rng = fastrand::Rng::with_seed(seed);
        let shares = Vec::from_iter(replicas.iter().map(|_| ErrorShare::default()));
        for share in &shares {
            (0..hits).for_each(|_| share.count(Code::Ok));
        }
        // For each replica, the times at which its outstanding calls will be answered.
        let mut queues = vec![VecDeque::<usize>::new(); replicas.len()];
        for now in (0..RUN_MS).step_by(every_ms) {
            for (place, queue) in queues.iter_mut().enumerate() {
                while queue.front().is_some_and(|end| *end <= now) {
                    queue.pop_front();
                    let (statuses, percent) = replicas[place].errors;
                    let error = statuses[rng.usize(..statuses.len())];
                    let is_error = rng.usize(..100) < percent;
                    shares[place].count(if is_error { error } else { Code::Ok });
                }
            }
            let load = |place: usize| Load {
                ready: Ready::Yes,
                unanswered: queues[place].len() as u64,
                is_stalled: false,
                errors: shares[place].percent(),
            };
            let are_shared = |own: usize, rival: usize| shares[own].is_shared_by(&shares[rival]);
            let place = choose(replicas.len(), load, are_shared, |below| rng.usize(..below));
            let place = place.expect("there are replicas");
            let (replica, queue) = (replicas[place], &mut queues[place]);
            let ahead = queue.len().checked_sub(replica.workers);
            let end = ahead.map_or(now, |ahead| queue[ahead]) + replica.work_ms;
            queue.push_back(end);
            calls += 1;
            to_first += u32::from(place == 0);
            late += u32::from(end - now > 2_000);
        }
    }
    Outcome {
        to_first: f64::from(to_first) / f64::from(calls),
        late: f64::from(late) / f64::from(calls),
    }
}

#[test]
fn misses_send_no_calls_to_an_overloaded_replica() {
    let all: [&[Code]; 3] = [&[NotFound], &[InvalidArgument], &[NotFound, AlreadyExists]];
    for statuses in all {
        for percent in [50, 80, 90, 95, 99, 100] {
            let slow = Replica {
                workers: 1,
                work_ms: 500,
                errors: (statuses, percent),
            };
            let quick = Replica {
                workers: 8,
                work_ms: 20,
                ..slow
            };
            for replicas in [&[slow, quick][..], &[slow, quick, quick]] {
                for (hits, every_ms) in [(2, 50), (100, 50), (2, 10), (100, 10)] {
                    let late = run(replicas, hits, every_ms).late;
                    let case = (statuses, percent, replicas.len(), hits, every_ms);
                    assert!(late < 0.02, "{late} of the calls are late with {case:?}");
                }
            }
        }
    }
}

#[test]
fn a_replica_that_fails_alone_gets_no_more_than_its_share() {
    let cases: [(&[Code], usize); 7] = [
        (&[NotFound], 0),
        (&[NotFound], 30),
        (&[NotFound], 60),
        (&[NotFound], 80),
        (&[Unauthenticated], 0),
        (&[Unauthenticated], 60),
        (&[Unauthenticated], 90),
    ];
    for (statuses, misses) in cases {
        let failing = Replica {
            workers: 100,
            work_ms: 1,
            errors: (statuses, 100),
        };
        let healthy = Replica {
            workers: 100,
            work_ms: 400,
            errors: (&[NotFound], misses),
        };
        for replicas in [&[failing, healthy][..], &[failing, healthy, healthy]] {
            let share = run(replicas, 0, 40).to_first;
            let case = (statuses, misses, replicas.len());
            let fair = 1.0 / replicas.len() as f64;
            assert!(share < fair + 0.05, "it gets {share} with {case:?}");
        }
    }
}

#[test]
fn a_run_of_misses_does_not_hide_a_replica_without_data() {
    let [empty, healthy] = [(); 2].map(|()| ErrorShare::default());
    for call in 0..60 {
        empty.count(NotFound);
        healthy.count(if call < 45 { Code::Ok } else { NotFound });
    }
    assert!(!empty.is_shared_by(&healthy));
}
