//! Runs a load on its own thread and shows a progress bar. `ferry bench` and `ferry demo` use this.

use std::{net::SocketAddr, sync::Arc, thread, time::Duration};

use anyhow::{Context, Result, bail};
use ferry_load::{Content, Load, LoadError, LoadPlan, Progress, Report, milliseconds};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::{
    sync::oneshot,
    time::{Instant, MissedTickBehavior, interval},
};

/// The interval between redraws of the progress bar.
const REDRAW: Duration = Duration::from_millis(200);
/// The number of steps in the progress bar. Its position follows the count or the duration,
/// whichever is closer to its end.
const PER_MILLE: u64 = 1_000;

/// A handle to a running load. Dropping it stops the load.
#[derive(Debug)]
pub struct Running {
    progress: Arc<Progress>,
    report: oneshot::Receiver<Result<Report, LoadError>>,
    bar: ProgressBar,
    started: Instant,
    count: Option<u64>,
    duration: Option<Duration>,
    unit: &'static str,
}

impl Running {
    /// Starts the load that `plan` describes, with a progress bar on stderr that is labelled
    /// `name`. The bar is hidden if stderr is not a terminal.
    ///
    /// # Errors
    /// Fails if the load's thread cannot be spawned.
    pub fn start(plan: LoadPlan, name: &str) -> Result<Self> {
        Self::start_with(plan, Content::default(), name)
    }

    pub(super) fn start_with(plan: LoadPlan, content: Content, name: &str) -> Result<Self> {
        Self::start_across(plan, Vec::new(), content, name)
    }

    /// Starts a load whose connections are spread round-robin over `targets`. If `targets` is
    /// empty, they go to the plan's target.
    pub(in crate::cli) fn start_across(
        plan: LoadPlan,
        targets: Vec<SocketAddr>,
        content: Content,
        name: &str,
    ) -> Result<Self> {
        let (sender, report) = oneshot::channel();
        let progress = Arc::new(Progress::default());
        let (count, duration) = (plan.count, plan.duration);
        let unit = match content {
            Content::Sessions(_) => "sessions",
            Content::Calls(_) => "calls",
        };
        let shown = Arc::clone(&progress);
        thread::Builder::new()
            .name("ferry-load".into())
            .spawn(move || {
                // The send fails only if the handle was dropped, and then nobody needs the report.
                let _ = sender.send(Load::run_across(&plan, &targets, &content, &shown));
            })
            .context("cannot start the load generator's thread")?;
        let style = ProgressStyle::with_template("{prefix:>16} {bar:24.cyan/dim} {msg}")
            .expect("the template is well-formed");
        let bar = ProgressBar::new(PER_MILLE)
            .with_style(style)
            .with_prefix(name.to_owned());
        Ok(Self {
            progress,
            report,
            bar,
            started: Instant::now(),
            count,
            duration,
            unit,
        })
    }

    /// Stops the load immediately.
    pub fn stop(&self) {
        self.progress.stop();
    }

    /// Draws the progress bar until the load ends, and returns the load's report. This is cancel
    /// safe: if the future is dropped early, the method may be called again.
    ///
    /// # Errors
    /// Fails if the load could not start, or if its thread panicked.
    pub async fn report(&mut self) -> Result<Report> {
        let mut redraw = interval(REDRAW);
        redraw.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                ended = &mut self.report => {
                    self.bar.finish_and_clear();
                    return match ended {
                        Ok(report) => Ok(report?),
                        Err(_) => bail!("the load generator's thread panicked"),
                    };
                }
                _ = redraw.tick() => self.draw(),
            }
        }
    }

    fn draw(&self) {
        let done = self.progress.done();
        let of_count = self.count.map_or(0.0, |count| done as f64 / count as f64);
        let of_duration = self.duration.map_or(0.0, |duration| {
            self.started.elapsed().as_secs_f64() / duration.as_secs_f64()
        });
        let share = of_count.max(of_duration).min(1.0);
        self.bar.set_position((share * PER_MILLE as f64) as u64);
        let p99 = self.progress.last_second_p99().as_secs_f64() * 1_000.0;
        let not_done = match self.progress.not_done() {
            0 => String::new(),
            some => format!(" · {some} failed or timed out"),
        };
        self.bar.set_message(format!(
            "{:>7} {}/s · p99 {} · {done} done{not_done}",
            self.progress.last_second(),
            self.unit,
            milliseconds(p99),
        ));
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.progress.stop();
        self.bar.finish_and_clear();
    }
}
