//! The climb in front of an upstream that takes one batch a millisecond, 19 ms away: twenty in
//! flight fill it.

use std::time::{Duration, Instant};

use super::*;
use crate::limit::{Patience, rule::tests::sample};

/// Sidecars that keep their limits filled, and turn callers away.
struct Overload {
    sidecars: Vec<(Goodput, Instant)>,
    /// For how long callers wait.
    patience: Duration,
    held_back: HeldBack,
    bounds: Bounds,
}

impl Overload {
    fn new(sidecars: usize, patience_ms: u64) -> Self {
        let start = Instant::now();
        Self {
            sidecars: (0..sidecars).map(|_| (Goodput::default(), start)).collect(),
            patience: Duration::from_millis(patience_ms),
            held_back: HeldBack::Callers,
            bounds: Bounds::new(1, 256),
        }
    }

    fn limits(&self) -> impl Iterator<Item = f64> {
        let limits = self.sidecars.iter().map(|(rule, _)| rule.limit());
        limits.map(|limit| limit.unwrap_or(1.0))
    }

    /// Goes on for so many seconds. Returns the part of the capacity that was answered in time.
    fn run(&mut self, seconds: u32) -> f64 {
        let end = self.sidecars[0].1 + Duration::from_secs(seconds.into());
        let mut in_time = 0;
        loop {
            let rtt = Duration::from_secs_f64(self.limits().sum::<f64>().max(20.0) / 1e3);
            let next = self.sidecars.iter_mut().min_by_key(|(_, now)| *now);
            let (rule, now) = next.expect("there is a sidecar");
            if *now >= end {
                return f64::from(in_time) / f64::from(seconds * 1_000);
            }
            let limit = rule.limit().unwrap_or(1.0);
            *now += rtt.div_f64(limit);
            let (since, until) = (*now - rtt, *now - rtt + self.patience);
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
            let sample = Sample {
                sent: since,
                now: *now,
                held_back: self.held_back,
                backlog: 0,
                patience: Some(Patience { since, until }),
                ..sample(rtt, limit as u32, Outcome::Success)
            };
            in_time += u32::from(!sample.is_too_late());
            rule.learn(&sample, self.bounds);
        }
    }
}

#[test]
fn the_limit_climbs_to_where_the_upstream_is_full_and_stays_short_of_where_answers_are_late() {
    for patience_ms in [22, 30, 60] {
        let mut overload = Overload::new(1, patience_ms);
        overload.run(10);
        let goodput = overload.run(60);
        assert!(goodput > 0.95, "{patience_ms} ms: {goodput}");
        let limit = overload.sidecars[0]
            .0
            .climb
            .as_ref()
            .map(|it| it.base.limit);
        assert!(limit < Some(26.0), "{patience_ms} ms: {limit:?}");
    }
}

#[test]
fn sidecars_do_not_outbid_each_other_until_every_answer_is_late() {
    let mut overload = Overload::new(4, 40);
    overload.run(20);
    let goodput = overload.run(60);
    assert!(goodput > 0.8, "{goodput}");
}

#[test]
fn the_limit_falls_when_callers_wait_less_than_they_did() {
    let mut overload = Overload::new(4, 60);
    overload.run(20);
    overload.patience = Duration::from_millis(25);
    overload.run(3);
    let goodput = overload.run(3);
    assert!(goodput > 0.5, "{goodput}");
}

#[test]
fn nothing_climbs_for_callers_who_have_time_to_wait_or_once_none_is_turned_away() {
    let mut patient = Overload::new(1, 1_000);
    patient.run(5);
    assert_eq!(patient.sidecars[0].0.limit(), None);
    let mut overload = Overload::new(1, 60);
    overload.run(5);
    assert!(overload.sidecars[0].0.limit().is_some());
    overload.held_back = HeldBack::Batch;
    overload.run(1);
    assert_eq!(overload.sidecars[0].0.limit(), None);
}

#[test]
fn an_upstream_that_has_no_resources_left_gets_less_at_once() {
    let mut overload = Overload::new(1, 60);
    overload.run(10);
    let (rule, _) = &mut overload.sidecars[0];
    rule.cut(0.5, overload.bounds);
    assert!(rule.limit() < Some(13.0), "{:?}", rule.limit());
}

#[test]
fn the_climb_stays_within_the_bounds_of_the_limit() {
    for (bounds, expected) in [((30, 50), 30.0), ((1, 10), 10.0)] {
        let mut overload = Overload::new(1, 70);
        overload.bounds = Bounds::new(bounds.0, bounds.1);
        overload.run(30);
        let climb = overload.sidecars[0].0.climb.as_ref();
        assert_eq!(climb.map(|it| it.base.limit), Some(expected));
    }
}
