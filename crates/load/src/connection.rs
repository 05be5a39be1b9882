//! Drives one TCP connection of a load, and the callers that share it. `load.rs` runs each
//! connection in a task.
//!
//! The task reads responses, records their outcomes, queues the callers' next calls, and sends
//! those in one write. Callers need no wakers, because a response's stream id identifies its
//! caller.

use std::{
    collections::VecDeque,
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant as StdInstant},
};

use bytes::Buf;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep, timeout},
};

use super::{
    arrivals::ArrivalSchedule,
    caller::{CallTimeout, Caller, SharedWorkload, Workload, request_head},
    calls::Content,
    frame::Broken,
    http2::{Answer, Http2},
    lateness::{Cause, LATE},
    plan::LoadPlan,
    timer::PreciseTimer,
};

/// The size of the read buffer in bytes, which holds several hundred responses.
const READ: usize = 64 << 10;
/// The timeout for connecting. The server then has as long again to send its first bytes.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest sleep of a connection in an open loop. At a low rate its next call may be far off,
/// and it must notice sooner that other connections have sent the load's last call.
const MAX_SLEEP: Duration = Duration::from_millis(100);

/// The reason why [`Connection::run`] returned.
#[derive(Debug)]
pub(super) enum Ended {
    /// All of the connection's callers are done.
    Done,
    /// The connection failed, or the server closed it. Holds the reason.
    Lost(String),
}

/// The state that survives a reconnect: a connection's callers and, in an open loop, its schedule.
#[derive(Debug)]
pub(super) struct Crew {
    pub(super) callers: Vec<Caller>,
    pub(super) schedule: Option<ArrivalSchedule>,
}

/// One connection with its callers.
pub(super) struct Connection {
    stream: TcpStream,
    http2: Http2,
    read: Box<[u8]>,
    answers: Vec<Answer>,
    callers: Vec<Caller>,
    /// In an open loop: the calls' due times, and the timer that wakes the task for them.
    schedule: Option<(ArrivalSchedule, PreciseTimer)>,
    /// The last instant at which no call could be sent, for lack of a connection, a free caller or
    /// a stream. The generator is not blamed for the lateness of calls that were due by then.
    held_until: StdInstant,
    /// Whether a due call is waiting for a free caller or stream.
    is_holding: bool,
    /// The time at which `send_due` first saw the server's SETTINGS, or last found them missing.
    /// Calls that were held until then count as [`Cause::Greeting`]. Always `None` after a
    /// reconnect.
    greeted_at: Option<StdInstant>,
    /// Whether this connection was opened at the start of the load, and is still waiting for the
    /// server's SETTINGS.
    is_new: bool,
    /// The indices of the callers that are ready to send, in FIFO order.
    eager: VecDeque<usize>,
    /// The number of callers that are not done yet.
    working: usize,
    /// Fires at the earliest timeout of a call, or when the load closes.
    timer: Pin<Box<Sleep>>,
    /// The timeout for the server's first bytes, or `None` once they have arrived.
    greeting: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Connects to the target of `plan`, and takes over `crew`.
    ///
    /// # Errors
    /// If the connection or its timer cannot be created. Returns the crew with the error.
    pub(super) async fn connect(
        plan: &LoadPlan,
        content: &Content,
        crew: Crew,
    ) -> Result<Self, (Crew, io::Error)> {
        let connected = timeout(CONNECT_TIMEOUT, open(plan.target)).await;
        let stream = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(stream) => stream,
            Err(error) => return Err((crew, error)),
        };
        let Crew { callers, schedule } = crew;
        let connection = Self {
            stream,
            http2: Http2::new(request_head(plan, content)),
            read: vec![0; READ].into(),
            answers: Vec::new(),
            eager: (0..callers.len()).collect(),
            working: callers.len(),
            callers,
            schedule: None,
            // Do not blame the generator for calls that were due before this connection existed.
            held_until: Instant::now().into_std(),
            is_holding: false,
            // Only a reconnect comes with a schedule. Its overdue calls count as `Cause::Waiting`,
            // not as `Cause::Greeting`.
            greeted_at: None,
            is_new: schedule.is_none(),
            timer: Box::pin(sleep(Duration::ZERO)),
            greeting: Some(Box::pin(sleep(CONNECT_TIMEOUT))),
        };
        match schedule {
            Some(schedule) => connection.at(schedule),
            None => Ok(connection),
        }
    }

    /// Makes the connection part of an open loop, which sends calls according to `schedule`.
    ///
    /// # Errors
    /// If the timer cannot be created. Returns the crew with the error.
    pub(super) fn at(mut self, schedule: ArrivalSchedule) -> Result<Self, (Crew, io::Error)> {
        match PreciseTimer::new() {
            Ok(timer) => {
                self.schedule = Some((schedule, timer));
                Ok(self)
            }
            Err(error) => {
                let callers = self.callers;
                let schedule = Some(schedule);
                Err((Crew { callers, schedule }, error))
            }
        }
    }

    /// Returns whether the connection sends on a schedule, as in an open loop.
    pub(super) fn is_paced(&self) -> bool {
        self.schedule.is_some()
    }

    /// Runs until the callers are done or the connection is lost.
    pub(super) async fn run(&mut self, workload: &SharedWorkload) -> Ended {
        std::future::poll_fn(|cx| {
            let workload = &mut workload.borrow_mut();
            match self.poll(cx, workload) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(Ok(())) => Poll::Ready(Ended::Done),
                Poll::Ready(Err(Broken(reason))) => {
                    self.lose(&reason, workload);
                    Poll::Ready(Ended::Lost(reason))
                }
            }
        })
        .await
    }

    /// Closes the connection, and returns its crew for the next one.
    pub(super) fn into_crew(self) -> Crew {
        Crew {
            callers: self.callers,
            schedule: self.schedule.map(|(schedule, _)| schedule),
        }
    }

    /// Returns the server's limit on concurrent streams for this connection.
    pub(super) fn stream_limit(&self) -> usize {
        self.http2.max_streams()
    }

    /// Returns the number of callers that share this connection.
    pub(super) fn callers(&self) -> usize {
        self.callers.len()
    }

    fn poll(&mut self, cx: &mut Context<'_>, workload: &mut Workload) -> Poll<Result<(), Broken>> {
        self.poll_timeouts(cx, workload);
        loop {
            self.send(workload);
            // Send all queued calls in one write.
            self.poll_write(cx)?;
            if self.working == 0 {
                return Poll::Ready(Ok(()));
            }
            match self.poll_read(cx)? {
                Poll::Ready(()) => self.settle(workload),
                Poll::Pending if self.poll_due(cx, workload)?.is_ready() => {}
                Poll::Pending => return self.poll_greeting(cx),
            }
        }
    }

    /// Fails the connection if the server has sent nothing within [`CONNECT_TIMEOUT`], as happens
    /// when it hangs. No call is sent before the server's SETTINGS, so no call would time out, and
    /// the load would never end.
    fn poll_greeting(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Broken>> {
        let greeting = self.greeting.as_mut();
        if greeting.is_none_or(|greeting| greeting.as_mut().poll(cx).is_pending()) {
            return Poll::Pending;
        }
        let silent = format!("no response from the server within {CONNECT_TIMEOUT:?}");
        Poll::Ready(Err(lost(&silent)))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Result<Poll<()>, Broken> {
        let mut into = ReadBuf::new(&mut self.read);
        match Pin::new(&mut self.stream).poll_read(cx, &mut into) {
            Poll::Pending => return Ok(Poll::Pending),
            Poll::Ready(Err(error)) => return Err(lost(&error)),
            Poll::Ready(Ok(())) => {}
        }
        if into.filled().is_empty() {
            return Err(lost(&"closed by the server"));
        }
        self.greeting = None;
        self.http2.receive(into.filled(), &mut self.answers)?;
        Ok(Poll::Ready(()))
    }

    /// Records the outcomes in `answers`, and marks their callers as ready to send.
    fn settle(&mut self, workload: &mut Workload) {
        let now = Instant::now().into_std();
        for Answer { caller, verdict } in self.answers.drain(..) {
            self.callers[caller].settle(verdict, workload, now);
            self.eager.push_back(caller);
        }
    }

    /// Queues a call for each ready caller, as far as the server's stream limit allows. In an open
    /// loop, queues only the calls that are due.
    fn send(&mut self, workload: &mut Workload) {
        if self.schedule.is_some() {
            return self.send_due(workload);
        }
        if self.eager.is_empty() {
            return;
        }
        let now = Instant::now().into_std();
        while let Some(&at) = self.eager.front() {
            let caller = &mut self.callers[at];
            if !caller.load(workload, now) {
                self.working -= 1;
            } else if self.http2.can_open() {
                caller.send(workload, (now, now), |message| self.http2.open(at, message));
            } else {
                return;
            }
            self.eager.pop_front();
        }
    }

    /// Queues the calls that are due in an open loop, while there are free callers and the server
    /// allows more streams.
    fn send_due(&mut self, workload: &mut Workload) {
        let Some((schedule, _)) = &mut self.schedule else {
            return;
        };
        let now = Instant::now().into_std();
        if let Some(closed) = workload.closes().filter(|closes| *closes <= now) {
            // Count overdue calls as unsent, except those due within `LATE` of the close: no timer
            // could have woken the task in time for them.
            workload.skip_as_unsent(schedule.pass_until(closed - LATE));
        }
        if std::mem::take(&mut self.is_holding) {
            self.held_until = now;
        }
        if self.is_new {
            self.greeted_at = Some(now);
            self.is_new = !self.http2.can_open();
        }
        while !workload.is_spent(now) {
            let meant = schedule.next();
            if meant > now {
                return;
            }
            let Some(&at) = self.eager.front().filter(|_| self.http2.can_open()) else {
                self.is_holding = true;
                return;
            };
            let caller = &mut self.callers[at];
            if !caller.load(workload, now) {
                break;
            }
            let cause = match meant {
                meant if self.held_until < meant => Cause::Generator,
                meant if self.greeted_at.is_none_or(|at| at < meant) => Cause::Waiting,
                _ => Cause::Greeting,
            };
            workload.tally.lateness.on_sent(now - meant, cause);
            caller.send(workload, (meant, now), |message| {
                self.http2.open(at, message)
            });
            self.eager.pop_front();
            schedule.advance();
        }
        self.working -= self.eager.len();
        self.eager.clear();
    }

    /// In an open loop, returns `Ready` when the next call is due, the load closes, or `MAX_SLEEP`
    /// has passed. Always returns `Pending` in a closed loop.
    fn poll_due(&mut self, cx: &mut Context<'_>, workload: &Workload) -> Result<Poll<()>, Broken> {
        let Some((schedule, timer)) = &mut self.schedule else {
            return Ok(Poll::Pending);
        };
        let now = Instant::now().into_std();
        if self.is_holding || workload.is_spent(now) && self.eager.is_empty() {
            // Nothing can happen until a call ends or the server allows more streams.
            return Ok(Poll::Pending);
        }
        let moment = schedule.next().min(now + MAX_SLEEP);
        let moment = workload
            .closes()
            .map_or(moment, |closes| closes.min(moment));
        match timer.poll_until(moment, cx) {
            Poll::Pending => Ok(Poll::Pending),
            Poll::Ready(Ok(())) => Ok(Poll::Ready(())),
            Poll::Ready(Err(error)) => Err(lost(&error)),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Result<(), Broken> {
        while !self.http2.outbound().is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, self.http2.outbound()) {
                Poll::Pending => break,
                Poll::Ready(Err(error)) => return Err(lost(&error)),
                Poll::Ready(Ok(0)) => return Err(lost(&"nothing more can be sent")),
                Poll::Ready(Ok(sent)) => self.http2.outbound().advance(sent),
            }
        }
        Ok(())
    }

    /// Cancels the calls that have timed out, and sets the timer for the earliest remaining
    /// timeout. New calls need not update the timer: all calls have the same timeout, so a later
    /// call cannot expire first.
    fn poll_timeouts(&mut self, cx: &mut Context<'_>, workload: &mut Workload) {
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now().into_std();
            let mut next = now + workload.timeout();
            // Callers that wait for a free stream must notice when the load closes.
            if let Some(closes) = workload.closes().filter(|closes| now < *closes) {
                next = next.min(closes);
            }
            for (at, caller) in self.callers.iter_mut().enumerate() {
                match caller.give_up_if_due(workload, now) {
                    CallTimeout::NotWaiting => {}
                    CallTimeout::Due(due) => next = next.min(due),
                    CallTimeout::Expired { stream } => {
                        self.http2.reset(stream);
                        self.eager.push_back(at);
                    }
                }
            }
            self.timer.as_mut().reset(next.into());
        }
    }

    /// Records the responses that have already arrived, and fails all other calls in flight with
    /// `reason`.
    fn lose(&mut self, reason: &str, workload: &mut Workload) {
        self.settle(workload);
        let now = Instant::now().into_std();
        for caller in &mut self.callers {
            caller.settle(Err(reason.to_owned().into()), workload, now);
        }
    }
}

async fn open(target: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(target).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn lost(reason: &dyn fmt::Display) -> Broken {
    Broken(format!("connection lost: {reason}"))
}
