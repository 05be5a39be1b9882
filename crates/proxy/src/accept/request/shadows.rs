//! The task that forecasts what batching would save in observe mode. The observer in `observe.rs`
//! sends it each observed call and its latency.
//!
//! A *shadow* is an instance of the real scheduler that batches these calls in simulation, and
//! sends nothing. There is one shadow for each `Model`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::{Close, WindowSettings},
    internal::{KindSettings, Scheduling, Shadow, ShadowBatch, ShadowCall, ShadowRules, now},
    limit::{Algorithm, LimitSettings},
};
use tokio::sync::mpsc;

use crate::{
    call::Call,
    pipeline::Partition,
    telemetry::{ObservedCounts, ObservedMetrics},
};

/// The most events that the task takes from its channel at once.
const AT_ONCE: usize = 256;
/// How often the shadows' clocks advance while no events arrive.
const CATCH_UP: Duration = Duration::from_secs(1);
/// How often the observations are logged.
const REPORT: Duration = Duration::from_secs(60);

const ONE_AT_A_TIME: LimitSettings = LimitSettings {
    algorithm: Algorithm::Fixed,
    min: 1,
    max: 1,
};

/// An event from the observer.
#[derive(Debug)]
pub(super) enum ShadowEvent {
    /// A call that would have joined a window, with its arrival time.
    Call(Instant, Partition, ShadowCall),
    /// A method's index, and the time from forwarding one of its calls to the reply's headers.
    Answer(usize, Duration),
}

/// The assumptions under which a shadow runs.
#[derive(Clone, Copy)]
enum Model {
    /// The policy as it is.
    Present,
    /// The policy with `window.close: fixed`.
    Lingering,
    /// Only the method with this index is simulated. It has one batch in flight, which takes as
    /// long as an observed call. By Little's law, a batch then holds as many calls as are observed
    /// in flight at once.
    Backlogged(usize),
}

/// Records the shadows' batches in the metrics.
struct Tally<C> {
    rules: C,
    /// Indexed by method.
    metrics: Vec<Arc<ObservedMetrics>>,
}

impl<C: Scheduling<Call, Partition = Partition>> Tally<C> {
    fn of(&self, model: Model) -> impl FnMut(&Partition, ShadowBatch) {
        move |partition, batch| {
            let metrics = &self.metrics[partition.method()];
            match model {
                Model::Present => metrics.on_batch(&batch),
                Model::Lingering => {
                    metrics.on_lingering_batch(&batch, self.rules.window(partition).linger);
                }
                Model::Backlogged(_) => metrics.on_backlogged_batch(&batch),
            }
        }
    }
}

/// The shadows of all observed methods.
pub(super) struct Shadows<C> {
    models: Vec<(Model, Shadow<Partition>)>,
    tally: Tally<C>,
    /// For each method, whether a latency has been observed yet.
    has_latency: Vec<bool>,
}

impl<C: Scheduling<Call, Partition = Partition> + Clone> Shadows<C> {
    pub(super) fn new(
        rules: &C,
        limit: LimitSettings,
        kinds: &[KindSettings],
        metrics: Vec<Arc<ObservedMetrics>>,
        now: Instant,
    ) -> Self {
        let shadow = |model| {
            let (windows, partitions) = (rules.clone(), rules.clone());
            let window = move |partition: &Partition| match model {
                Model::Lingering => WindowSettings {
                    close: Close::Fixed,
                    ..windows.window(partition)
                },
                Model::Present | Model::Backlogged(_) => windows.window(partition),
            };
            let rules = ShadowRules {
                window: Box::new(window),
                partition_limit: Box::new(move |partition| partitions.partition_limit(partition)),
                kind: Box::new(Partition::method),
                limit: None,
            };
            let shadow = match model {
                Model::Backlogged(_) => Shadow::with_limit(rules, ONE_AT_A_TIME, &[], now),
                _ => Shadow::with_limit(rules, limit, kinds, now),
            };
            (model, shadow)
        };
        let backlogged = (0..metrics.len()).map(Model::Backlogged);
        let models = [Model::Present, Model::Lingering]
            .into_iter()
            .chain(backlogged);
        Self {
            models: models.map(shadow).collect(),
            has_latency: vec![false; metrics.len()],
            tally: Tally {
                rules: rules.clone(),
                metrics,
            },
        }
    }

    /// Processes `events` until the observer drops the sender, and then logs a final report.
    pub(super) async fn run(mut self, mut events: mpsc::Receiver<ShadowEvent>) {
        let metrics = self.tally.metrics.iter();
        let mut reported: Vec<_> = metrics.map(|method| method.counts()).collect();
        let mut report_at = now() + REPORT;
        let mut taken = Vec::with_capacity(AT_ONCE);
        loop {
            let count = tokio::time::timeout(CATCH_UP, events.recv_many(&mut taken, AT_ONCE)).await;
            taken.drain(..).for_each(|event| self.learn(event));
            for (model, shadow) in &mut self.models {
                match count {
                    Ok(0) => shadow.drain(now(), &mut self.tally.of(*model)),
                    // Do not advance the clocks: calls that are still in the channel arrived before
                    // now, and would miss their batches.
                    Ok(_) => {}
                    Err(_) => shadow.advance(now(), &mut self.tally.of(*model)),
                }
            }
            if count == Ok(0) {
                return self.report(&mut reported);
            }
            if report_at <= now() {
                report_at = now() + REPORT;
                self.report(&mut reported);
            }
        }
    }

    fn learn(&mut self, event: ShadowEvent) {
        let (at, partition, call) = match event {
            ShadowEvent::Call(at, partition, call) => (at, partition, call),
            ShadowEvent::Answer(method, latency) => {
                self.has_latency[method] = true;
                for (_, shadow) in &mut self.models {
                    shadow.answered(method, latency);
                }
                return;
            }
        };
        let method = partition.method();
        for (model, shadow) in &mut self.models {
            if matches!(*model, Model::Backlogged(own) if own != method || !self.has_latency[own]) {
                continue;
            }
            let left = &mut self.tally.of(*model);
            let is_overflow = shadow.arrived(at, partition.clone(), call.clone(), left);
            if is_overflow && matches!(model, Model::Present) {
                self.tally.metrics[method].on_overflowed(call.weight.entries);
            }
        }
    }

    /// Logs each method's observations since the counts in `reported`, and updates those counts.
    fn report(&self, reported: &mut [ObservedCounts]) {
        for (method, reported) in self.tally.metrics.iter().zip(reported) {
            let counts = method.counts();
            if let Some(line) = counts.since(reported) {
                let forecasts = method.forecast().zip(method.linger_forecast());
                let in_all = forecasts.map_or_else(String::new, |(present, lingering)| {
                    format!("; since the start: {present} With a linger: {lingering}")
                });
                tracing::info!("{}: observed: {line}{in_all}", method.path());
            }
            *reported = counts;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ferry_layers::batch::Weight;

    use super::*;
    use crate::telemetry::Metrics;

    #[derive(Clone)]
    struct Defaults;

    impl Scheduling<Call> for Defaults {
        type Partition = Partition;

        fn partition(&self, _: &Call) -> Partition {
            unreachable!("a shadow is given partitions")
        }
    }

    /// Observes 1,500 calls that arrive at intervals of `every`, and each take `latency`.
    async fn observed(every: Duration, latency: Duration) -> Arc<ObservedMetrics> {
        let metrics = Arc::new(Metrics::default().observed("/s.S/M").unwrap());
        let (start, limit) = (now(), LimitSettings::default());
        let shadows = Shadows::new(
            &Defaults,
            limit,
            &[KindSettings::default()],
            vec![Arc::clone(&metrics)],
            start,
        );
        let (events, taken) = mpsc::channel(3_000);
        for n in 0..1_500 {
            let call = ShadowCall {
                weight: Weight {
                    entries: 1,
                    overhead: 0,
                    bytes: 10,
                },
                deadline: None,
                keys: Box::default(),
            };
            let partition = Partition::of(0, 0, None, None, Bytes::new());
            let arrives = ShadowEvent::Call(start + n * every, partition, call);
            for event in [arrives, ShadowEvent::Answer(0, latency)] {
                events.try_send(event).unwrap();
            }
        }
        drop(events);
        shadows.run(taken).await;
        metrics
    }

    #[tokio::test]
    async fn the_forecast_for_a_closed_loop_reaches_up_to_its_callers() {
        let service = Duration::from_millis(5);
        let forecast = observed(service, 50 * service).await.forecast().unwrap();
        let [present, bottleneck] = forecast.calls_per_batch;
        assert!(
            (5.0..8.0).contains(&present),
            "eight batches a round trip: {present}"
        );
        assert!((40.0..=50.0).contains(&bottleneck), "{bottleneck}");
    }

    #[tokio::test]
    async fn a_forecast_of_nothing_says_so_and_what_a_linger_would_save() {
        let metrics = observed(Duration::from_micros(900), Duration::from_micros(500)).await;
        let forecast = metrics.forecast().unwrap();
        assert_eq!(forecast.calls_saved, [0, 0]);
        assert!(
            forecast.to_string().contains("would save nothing"),
            "{forecast}"
        );
        // Three calls arrive within each linger of 2 ms.
        let lingering = metrics.linger_forecast().unwrap().to_string();
        assert!(
            lingering.contains("would save 1000 upstream calls"),
            "{lingering}"
        );
    }
}
