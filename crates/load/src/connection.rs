//! One connection of the load and the callers that use it. It reads, settles the calls
//! that were answered, sends the next ones, and writes all of that at once. All of it
//! is one task: callers need no wakers of their own, since the bytes that arrive say
//! whose call was answered.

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

/// Read at once; some hundreds of answers.
const READ: usize = 64 << 10;
/// How long a new connection may take, and how long the server's first word after that.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an open loop with a low rate checks whether other connections have sent
/// the last call.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Why a connection is no longer polled.
#[derive(Debug)]
pub(super) enum Ended {
    /// All its callers are done.
    Done,
    /// It broke, or the server closed it.
    Lost(String),
}

/// What a connection hands on to its successor: its callers and, in an open loop, their
/// pace.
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
    /// In an open loop: when calls are due, and what wakes the task then.
    schedule: Option<(ArrivalSchedule, PreciseTimer)>,
    /// When a call was last held up because no caller or stream was free, and whether
    /// one still is.
    held_until: StdInstant,
    is_holding: bool,
    /// When a connection that was opened at the load's start was last seen without the
    /// server's settings, and whether they are still missing.
    greeted_at: Option<StdInstant>,
    is_new: bool,
    /// Callers that are ready to send.
    eager: VecDeque<usize>,
    /// Callers that are not done.
    working: usize,
    timer: Pin<Box<Sleep>>,
    /// When to give up a server that has said nothing; `None` once it has.
    greeting: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Connects to the target of `plan` for `crew`.
    ///
    /// # Errors
    /// Gives the crew back with the reason.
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
            // Calls that were due before this connection existed are not the
            // generator's fault.
            held_until: Instant::now().into_std(),
            is_holding: false,
            // For a connection that replaces a lost one, calls that are already due
            // count as held up.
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

    /// Sends calls at their times, from now on.
    ///
    /// # Errors
    /// If the system has no timer; returns the crew with the error.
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

    /// Whether it sends calls at their times.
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

    /// The crew, for the next connection.
    pub(super) fn into_crew(self) -> Crew {
        Crew {
            callers: self.callers,
            schedule: self.schedule.map(|(schedule, _)| schedule),
        }
    }

    /// How many calls the server lets this connection have in flight.
    pub(super) fn stream_limit(&self) -> usize {
        self.http2.max_streams()
    }

    /// How many callers share this connection.
    pub(super) fn callers(&self) -> usize {
        self.callers.len()
    }

    fn poll(&mut self, cx: &mut Context<'_>, workload: &mut Workload) -> Poll<Result<(), Broken>> {
        self.poll_timeouts(cx, workload);
        loop {
            self.send(workload);
            // One write for all the calls that the last answers let out.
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

    /// Gives up a server that accepts connections and then says nothing, as one that hangs
    /// does. It is sent no calls, so none would time out, and the load would never end.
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

    fn settle(&mut self, workload: &mut Workload) {
        let now = Instant::now().into_std();
        for Answer { caller, verdict } in self.answers.drain(..) {
            self.callers[caller].settle(verdict, workload, now);
            self.eager.push_back(caller);
        }
    }

    /// Sends the calls of callers that are ready, as many as the server's stream limit
    /// allows.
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

    /// Sends the calls that are due, as long as there are free callers and the server
    /// takes more streams.
    fn send_due(&mut self, workload: &mut Workload) {
        let Some((schedule, _)) = &mut self.schedule else {
            return;
        };
        let now = Instant::now().into_std();
        if let Some(closed) = workload.closes().filter(|closes| *closes <= now) {
            // No timer wakes in time for a call that was due just before the end.
            workload.pass_over(schedule.pass_until(closed - LATE));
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

    /// In an open loop: ready when the next call is due or the load is over.
    fn poll_due(&mut self, cx: &mut Context<'_>, workload: &Workload) -> Result<Poll<()>, Broken> {
        let Some((schedule, timer)) = &mut self.schedule else {
            return Ok(Poll::Pending);
        };
        let now = Instant::now().into_std();
        if self.is_holding || workload.is_spent(now) && self.eager.is_empty() {
            // Only an answer can let it go on.
            return Ok(Poll::Pending);
        }
        let moment = schedule.next().min(now + LOOK_AGAIN);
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

    /// Lets callers whose timeout has passed give up, and sets the alarm for the next
    /// one. Only the earliest timeout is kept: all calls have the same, so a later call
    /// cannot time out before it.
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

    /// Settles every call that was still in flight when the connection was lost.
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
