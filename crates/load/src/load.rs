//! Runs one load on the calling thread, in its own runtime, so that it does not
//! silently share CPU time with a server in the same process. Each caller sends its
//! next call when its last one is answered (closed loop) or, if a rate is given, when
//! one is due (open loop).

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

/// How often the progress is shown and a request to stop is noticed.
const TICK: Duration = Duration::from_millis(20);
/// Connections lost in a row, with no answer on any, before callers give up.
const MAX_LOST_IN_A_ROW: u32 = 8;
/// The first pause before connecting again; doubled each time up to the last.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LAST_PAUSE: Duration = Duration::from_secs(1);

/// The load generator.
#[derive(Debug)]
pub struct Load;

/// A load that could not begin.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The thread has no runtime.
    #[error("cannot start the load generator's runtime")]
    Runtime(#[source] io::Error),
    /// Nobody listens.
    #[error("{target}: cannot connect ({reason}); start a server there, or give another address")]
    Connect {
        /// Where the load was to go.
        target: SocketAddr,
        /// What the system said.
        reason: io::Error,
    },
}

impl Load {
    /// Runs `plan` to its end on this thread, which must not belong to a runtime. No
    /// call starts after the count or the duration is reached; those in flight then are
    /// awaited, each for its timeout at most. `progress` shows the load live and can
    /// stop it.
    ///
    /// # Errors
    /// Only if the load cannot begin. Later errors are in the report.
    pub fn run(plan: &LoadPlan, progress: &Progress) -> Result<Report, LoadError> {
        Self::run_with(plan, Values::Random, progress)
    }

    /// [`Load::run`] with these `values`.
    pub fn run_with(
        plan: &LoadPlan,
        values: Values,
        progress: &Progress,
    ) -> Result<Report, LoadError> {
        Self::run_of(plan, &Content::Sessions(values), progress)
    }

    /// [`Load::run`] with any `content`.
    pub fn run_of(
        plan: &LoadPlan,
        content: &Content,
        progress: &Progress,
    ) -> Result<Report, LoadError> {
        Self::run_across(plan, &[], content, progress)
    }

    /// [`Load::run_of`] whose connections go to these `targets` in turn, unless there are none.
    #[doc(hidden)]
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

    // The tasks are gone, and with them all other handles.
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

/// Shows the progress until every connection has ended or the load is stopped.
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

/// Keeps one connection's callers connected until they are done.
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
            // The first loss does not show yet whether the server is gone.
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
                pass_over(&workload, &mut crew);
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
    pass_over(workload, crew);
    let why = format!(
        "stopped early: their connection was lost {MAX_LOST_IN_A_ROW} times in a row without an \
         answer (last: {error})"
    );
    cut_short(workload, crew, &why);
}

fn cut_short(workload: &SharedWorkload, crew: &Crew, why: &str) {
    let tally = &mut workload.borrow_mut().tally;
    tally.cut_short = true;
    tally.warn(format!("{} callers {why}", crew.callers.len()));
}

/// Counts the calls of an open loop that no caller is left to send.
fn pass_over(workload: &SharedWorkload, crew: &mut Crew) {
    let mut workload = workload.borrow_mut();
    if let Some((schedule, closes)) = crew.schedule.as_mut().zip(workload.closes()) {
        let calls = schedule.pass_until(closes);
        workload.pass_over(calls);
    }
}

fn warn_of_stream_limit(connection: &Connection, workload: &SharedWorkload) {
    let (limit, callers) = (connection.stream_limit(), connection.callers());
    // An open loop warns only if a call did have to wait.
    if limit < callers && !connection.is_paced() {
        workload.borrow_mut().tally.warn(format!(
            "the server takes at most {limit} calls at once on a connection, and {callers} callers \
             share each: calls waited for a free stream; raise --connections"
        ));
    }
}
