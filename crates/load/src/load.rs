//! The load generator's entry point: opens the connections, replaces lost ones, and builds the
//! report.
//!
//! A load runs on the calling thread in its own runtime, so that it does not share worker threads
//! with a server in the same process. In a closed loop, each caller sends its next call when its
//! previous one ends. If the plan has a rate (open loop), a free caller sends a call when one is
//! due.

use std::{cell::RefCell, io, net::SocketAddr, rc::Rc, time::Duration};

use tokio::{
    runtime::Builder,
    task::{JoinSet, LocalSet},
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{
    arrivals::ArrivalSchedule,
    caller::{Caller, SharedWorkload, Workload},
    calls::Content,
    connection::{Connection, Crew, Ended},
    cpu::{self, ThreadTime},
    message::Values,
    plan::LoadPlan,
    report::Report,
    tally::Progress,
};

/// The interval at which `Progress` is updated, and checked for a request to stop.
const TICK: Duration = Duration::from_millis(20);
/// A connection's callers give up after this many consecutive losses and failed reconnects. The
/// count restarts if any call of the load succeeded while the connection was up.
const MAX_LOST_IN_A_ROW: u32 = 8;
/// The first pause before a reconnect. The pause doubles with each consecutive failure, up to
/// `LAST_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LAST_PAUSE: Duration = Duration::from_secs(1);

/// The load generator.
#[derive(Debug)]
pub struct Load;

/// The reason why a load could not start.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The tokio runtime could not be created.
    #[error("cannot start the load generator's runtime")]
    Runtime(#[source] io::Error),
    /// A connection to the target, or the timer for its schedule, could not be created.
    #[error("{target}: cannot connect ({reason}); start a server there, or give another address")]
    Connect {
        /// The target's address.
        target: SocketAddr,
        /// The operating system's error.
        reason: io::Error,
    },
}

impl Load {
    /// Runs `plan` to completion on this thread, which must not be inside a tokio runtime. No call
    /// starts after the plan's count or duration is reached. Calls that are then in flight are
    /// awaited until they end or time out. Another thread can watch or stop the load through
    /// `progress`.
    ///
    /// # Errors
    /// Only if the load cannot start. Later errors appear in the report.
    pub fn run(plan: &LoadPlan, progress: &Progress) -> Result<Report, LoadError> {
        Self::run_with(plan, Values::Random, progress)
    }

    /// Runs `plan` like [`Load::run`], with this kind of session `values`.
    pub fn run_with(
        plan: &LoadPlan,
        values: Values,
        progress: &Progress,
    ) -> Result<Report, LoadError> {
        Self::run_of(plan, &Content::Sessions(values), progress)
    }

    /// Runs `plan` like [`Load::run`], with any `content`.
    pub fn run_of(
        plan: &LoadPlan,
        content: &Content,
        progress: &Progress,
    ) -> Result<Report, LoadError> {
        Self::run_across(plan, &[], content, progress)
    }

    /// Runs `plan` like [`Load::run_of`], but assigns the connections to `targets` round-robin. If
    /// `targets` is empty, uses the plan's target.
    pub fn run_across(
        plan: &LoadPlan,
        targets: &[SocketAddr],
        content: &Content,
        progress: &Progress,
    ) -> Result<Report, LoadError> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(LoadError::Runtime)?;
        LocalSet::new().block_on(&runtime, drive(plan, targets, content, progress))
    }
}

async fn drive(
    plan: &LoadPlan,
    targets: &[SocketAddr],
    content: &Content,
    progress: &Progress,
) -> Result<Report, LoadError> {
    let target = plan.target;
    let mut connections = Vec::new();
    let mut plans = Vec::new();
    let mut targets = targets.iter().copied().cycle();
    for callers in plan.callers_of_each_connection() {
        let target = targets.next().unwrap_or(target);
        let plan = LoadPlan {
            target,
            ..plan.clone()
        };
        let callers = (0..callers).map(|_| Caller::default()).collect();
        let crew = Crew {
            callers,
            schedule: None,
        };
        let connection = Connection::connect(&plan, content, crew).await;
        plans.push(plan);
        connections.push(connection.map_err(|(_, reason)| LoadError::Connect { target, reason })?);
    }
    let (started, busy) = (Instant::now().into_std(), ThreadTime::now());
    if let Some(rate) = plan.rate {
        let (batch, total) = (plan.batch_size.get(), plan.connections.get());
        let schedule = |number| ArrivalSchedule::new(rate, batch, (number, total), started);
        let paced = (0..)
            .zip(connections)
            .map(|(number, connection)| connection.at(schedule(number)));
        let paced: Result<_, _> = paced.collect();
        connections = paced.map_err(|(_, reason)| LoadError::Connect { target, reason })?;
    }
    let workload = Rc::new(RefCell::new(Workload::new(plan, started).of(content)));
    let mut tasks = JoinSet::new();
    for (plan, connection) in plans.into_iter().zip(connections) {
        tasks.spawn_local(serve(
            plan,
            content.clone(),
            connection,
            Rc::clone(&workload),
        ));
    }
    watch(&mut tasks, &workload, progress).await;
    let spent = ThreadTime::now()
        .zip(busy)
        .map(|(now, then)| now.since(then));

    // All tasks have ended, so this is the last reference to the workload.
    let Workload { mut tally, .. } = Rc::into_inner(workload)
        .expect("every connection has ended")
        .into_inner();
    tally.show(progress, Instant::now().into_std());
    if let Some(warning) = cpu::verdict(spent, Instant::now().into_std().duration_since(started)) {
        tally.warn(warning);
    }
    if let Some(rate) = plan.rate {
        let warnings = tally.lateness.warnings(rate, plan.concurrency.get());
        warnings.into_iter().for_each(|told| tally.warn(told));
    }
    if progress.stopped() {
        tally.interrupt(Instant::now().into_std());
    }
    Ok(Report::new(plan.clone(), tally))
}

/// Updates `progress` until every connection's task has ended. If the load is stopped, aborts the
/// tasks.
async fn watch(tasks: &mut JoinSet<()>, workload: &SharedWorkload, progress: &Progress) {
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            joined = tasks.join_next() => match joined {
                None => return,
                Some(ended) => ended.expect("a connection's task neither panics nor is aborted"),
            },
            _ = tick.tick() => {
                workload.borrow_mut().tally.show(progress, Instant::now().into_std());
                if progress.stopped() {
                    tasks.shutdown().await;
                    return;
                }
            }
        }
    }
}

/// Runs one connection until its callers are done, and reconnects with exponential backoff whenever
/// it is lost.
async fn serve(
    plan: LoadPlan,
    content: Content,
    mut connection: Connection,
    workload: SharedWorkload,
) {
    let mut lost_in_a_row = 0;
    loop {
        let answered = workload.borrow().tally.success;
        let ended = connection.run(&workload).await;
        warn_of_stream_limit(&connection, &workload);
        let Ended::Lost(mut error) = ended else {
            return;
        };
        let mut crew = connection.into_crew();
        if workload.borrow().tally.success > answered {
            lost_in_a_row = 0;
        }
        connection = loop {
            lost_in_a_row += 1;
            if lost_in_a_row >= MAX_LOST_IN_A_ROW {
                give_up(&workload, &mut crew, &error);
                return;
            }
            sleep(LAST_PAUSE.min(FIRST_PAUSE * 2_u32.pow(lost_in_a_row - 1))).await;
            let over = !workload.borrow().is_open(Instant::now().into_std());
            // Report the load as cut short only after a repeated failure. A single loss does not
            // show that the server is gone.
            if over && lost_in_a_row > 1 {
                cut_short(
                    &workload,
                    &crew,
                    &format!("could not reconnect before the end (last: {error})"),
                );
            }
            if over
                || workload.borrow().unsent() == 0 && !crew.callers.iter().any(Caller::is_loaded)
            {
                skip_as_unsent(&workload, &mut crew);
                return;
            }
            match Connection::connect(&plan, &content, crew).await {
                Ok(connection) => break connection,
                Err((back, refused)) => {
                    crew = back;
                    error = format!("cannot connect: {refused}");
                }
            }
        };
        workload
            .borrow_mut()
            .tally
            .warn(format!("connected again after: {error}"));
    }
}

fn give_up(workload: &SharedWorkload, crew: &mut Crew, error: &str) {
    skip_as_unsent(workload, crew);
    let why = format!(
        "stopped early: their connection was lost {MAX_LOST_IN_A_ROW} times in a row without an \
         answer (last: {error})"
    );
    cut_short(workload, crew, &why);
}

/// Marks the load as cut short, and warns that the callers of `crew` stopped for the reason `why`.
fn cut_short(workload: &SharedWorkload, crew: &Crew, why: &str) {
    let tally = &mut workload.borrow_mut().tally;
    tally.cut_short = true;
    tally.warn(format!("{} callers {why}", crew.callers.len()));
}

/// Records the remaining calls of `crew`'s schedule as unsent. Does nothing in a closed loop, or if
/// the load has no duration.
fn skip_as_unsent(workload: &SharedWorkload, crew: &mut Crew) {
    let mut workload = workload.borrow_mut();
    if let Some((schedule, closes)) = crew.schedule.as_mut().zip(workload.closes()) {
        let calls = schedule.pass_until(closes);
        workload.skip_as_unsent(calls);
    }
}

fn warn_of_stream_limit(connection: &Connection, workload: &SharedWorkload) {
    let (limit, callers) = (connection.stream_limit(), connection.callers());
    // An open loop has its own warning, which appears only if a call really had to wait.
    if limit < callers && !connection.is_paced() {
        workload.borrow_mut().tally.warn(format!(
            "the server takes at most {limit} calls at once on a connection, and {callers} callers \
             share each: calls waited for a free stream; raise --connections"
        ));
    }
}
