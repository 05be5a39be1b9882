//! Wraps a client's socket, and passes the bytes of both directions to the detector in `abuse.rs`.
//! The connection's task queries the results through a [`FrameMonitor`].
//!
//! The socket pauses reading if the client floods it, or if memory is short and the client uses too
//! much. It also pauses if the client reads no replies while it has too many open calls, or while
//! memory is short. Reads fail once the detector finds abuse.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, ready},
    time::Duration,
};

use ferry_base::telemetry::Refusal;
use ferry_layers::internal::{lock, now};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use super::abuse::{Abuse, AbuseDetector};
use crate::{
    clients::{ClientConnection, ReadBudget},
    memory,
};

/// Number of written bytes that do not count as progress. It covers the answers to a few PINGs,
/// which have 17 bytes each.
const PONGS: usize = 256;

/// A handle to the traffic statistics of one connection, shared by its socket and its task.
#[derive(Clone, Debug)]
pub(crate) struct FrameMonitor {
    state: Arc<Mutex<State>>,
    client: Arc<ClientConnection>,
}

#[derive(Debug)]
struct State {
    detector: AbuseDetector,
    abuse: Option<Abuse>,
    /// Bytes written to the client since [`FrameMonitor::has_written`] last returned true.
    written: usize,
    /// Bytes written to the client since the connection began.
    written_total: u64,
    /// See [`FrameMonitor::take_activity`].
    is_active: bool,
}

impl FrameMonitor {
    pub(crate) fn new(client: &Arc<ClientConnection>) -> Self {
        let guards = client.guards();
        let detector = AbuseDetector::new(
            guards.max_control_frames,
            guards.max_resets,
            guards.max_streams,
        );
        let state = State {
            detector,
            abuse: None,
            written: 0,
            written_total: 0,
            is_active: false,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            client: Arc::clone(client),
        }
    }

    /// Wraps `io` in a socket that reports to this monitor.
    pub(crate) fn wrap<IO>(&self, io: IO) -> MonitoredSocket<IO> {
        MonitoredSocket {
            io,
            monitor: self.clone(),
            throttled: None,
            is_full: false,
            paused: false,
        }
    }

    pub(crate) fn budget(&self) -> &ReadBudget {
        self.client.budget()
    }

    /// Returns the abuse for which the connection must be closed, if any.
    pub(crate) fn abuse(&self) -> Option<Abuse> {
        self.lock().abuse
    }

    /// Returns whether a frame or a header block has been incomplete for at least `span`. Call this
    /// once a second: the detector takes a longer gap for a stall of ferry.
    pub(crate) fn is_incomplete_for(&self, span: Duration) -> bool {
        let (now, detector) = (now(), &mut self.lock().detector);
        detector.look(now);
        detector.is_incomplete_for(span, now)
    }

    /// Records that the periodic checks resume after an idle time, which must not count as a stall
    /// of ferry.
    pub(crate) fn resume(&self) {
        self.lock().detector.resume(self.client.clients().pulse());
    }

    /// Returns whether more than `PONGS` bytes have been written to the client since this last
    /// returned true.
    pub(crate) fn has_written(&self) -> bool {
        let mut state = self.lock();
        let is_more = state.written > PONGS;
        if is_more {
            state.written = 0;
        }
        is_more
    }

    pub(crate) fn written_total(&self) -> u64 {
        self.lock().written_total
    }

    /// Returns whether, since the last call, the client has sent bytes or made room in a full
    /// socket. A client also counts as active while it is throttled or held back, since ferry would
    /// not see its bytes.
    pub(crate) fn take_activity(&self) -> bool {
        std::mem::take(&mut self.lock().is_active)
    }

    /// Charges the client for streams that h2 rejected on arrival. `calls` is the total number of
    /// streams that h2 has passed on. Call this only when h2 has processed everything that was
    /// read.
    ///
    /// Returns the number of open calls, including those whose reply is still unsent, and the total
    /// number of streams that ferry has reset.
    pub(crate) fn accepted(&self, calls: u64) -> (usize, usize) {
        let mut state = self.lock();
        if let Err(abuse) = state.detector.accepted(calls) {
            // This makes the next read fail.
            state.abuse = Some(abuse);
        }
        (state.detector.open(), state.detector.resets_written())
    }

    /// Records that the malformed headers of `stream` have been reported, so that its reset is not
    /// reported too.
    pub(crate) fn explain(&self, stream: u32) {
        self.lock().detector.explain(stream);
    }

    fn throttle(&self) -> Option<Duration> {
        self.lock().detector.throttle(now())
    }

    /// Locks the state. The lock is never contended, because only the connection's task uses it.
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn read(&self, bytes: &[u8]) -> Result<(), Abuse> {
        let mut state = self.lock();
        if let Some(abuse) = state.abuse {
            return Err(abuse);
        }
        state.is_active = true;
        let frames = state.detector.read(bytes, now());
        self.client.suspect(state.detector.is_resetting());
        match frames {
            Ok(frames) => self.budget().spend(frames, bytes.len()),
            Err(abuse) => state.abuse = Some(abuse),
        }
        frames.map(|_| ())
    }
}

/// A socket that reports its traffic to a [`FrameMonitor`], and delays or fails reads as required.
#[derive(Debug)]
pub(crate) struct MonitoredSocket<IO> {
    io: IO,
    monitor: FrameMonitor,
    /// The timer after which reading may resume, while the client is throttled or held back.
    throttled: Option<Pin<Box<Sleep>>>,
    /// Whether the last write returned `Pending`, which means that the client is not reading.
    is_full: bool,
    /// Whether a read was deferred because of `is_full`. The next write that completes then wakes
    /// the task.
    paused: bool,
}

impl<IO> MonitoredSocket<IO> {
    /// Resolves once the client may be read. Time or written replies must have ended its
    /// throttling, and the memory budget must not be holding it back.
    fn poll_throttled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.monitor.lock().detector.is_throttled() {
            if let Some(throttled) = &mut self.throttled {
                ready!(throttled.as_mut().poll(cx));
            }
            self.throttled = self.monitor.throttle().map(|delay| Box::pin(sleep(delay)));
        }
        while self.monitor.client.is_held_back() {
            self.monitor.lock().detector.hold_back(now());
            ready!(
                self.throttled
                    .insert(Box::pin(sleep(4 * memory::RECHECK)))
                    .as_mut()
                    .poll(cx)
            );
        }
        self.throttled = None;
        Poll::Ready(())
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for MonitoredSocket<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.monitor.budget().is_spent() {
            // No waker is needed: `Inline` sees the spent budget too, and polls again after
            // yielding to other tasks.
            return Poll::Pending;
        }
        if self.poll_throttled(cx).is_pending() {
            self.monitor.lock().is_active = true;
            return Poll::Pending;
        }
        if self.is_full && (self.monitor.client.exceeds_stream_share() || memory::is_short()) {
            // Do not read further calls. They would be refused, and each refusal would be buffered
            // behind the replies that the client has not read.
            self.paused = true;
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buffer);
        if read.is_pending() {
            self.monitor.lock().detector.caught_up();
        }
        ready!(read)?;
        if self.monitor.read(&buffer.filled()[before..]).is_err() {
            buffer.set_filled(before);
            let what = "a guard closes the connection";
            return Poll::Ready(Err(io::Error::other(what)));
        }
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> MonitoredSocket<IO> {
    /// Records the result `written` of a write of `bytes`, and returns it. Wakes the task if the
    /// write allows reading to resume.
    fn wrote(
        &mut self,
        cx: &Context<'_>,
        bytes: &[u8],
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let was_full = std::mem::replace(&mut self.is_full, written.is_pending());
        let mut may_read = !self.is_full && std::mem::take(&mut self.paused);
        if let Poll::Ready(Ok(taken)) = written {
            let mut state = self.monitor.lock();
            state.written += taken;
            state.written_total += taken as u64;
            state.is_active |= was_full;
            state.detector.is_read_late = memory::is_short();
            let client = &self.monitor.client;
            let on_fault = |cause: &str| client.refuse_for(Refusal::Http2, &cause);
            if let Err(abuse) = state.detector.wrote(&bytes[..taken], on_fault) {
                state.abuse = Some(abuse);
            }
            may_read |= self.throttled.is_some() && !state.detector.is_throttled();
        }
        if may_read {
            cx.waker().wake_by_ref();
        }
        written
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for MonitoredSocket<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.wrote(cx, bytes, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use ferry_policy::Guards;
    use futures_util::poll;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
        time::Instant,
    };

    use super::*;
    use crate::clients::Clients;

    const CONTROL: u32 = 100;
    const PREFACE: [u8; 24] = [0; 24];
    const PING: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

    fn monitored<IO>(io: IO) -> (FrameMonitor, MonitoredSocket<IO>) {
        let guards = Arc::new(Guards {
            max_control_frames: CONTROL,
            ..Guards::default()
        });
        let accepted = Clients::of_a_test().admit("a client".into(), guards);
        let monitor = FrameMonitor::new(&accepted);
        let socket = monitor.wrap(io);
        (monitor, socket)
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_read_no_faster_than_its_burst_a_second_and_then_cut() {
        let (mut client, server) = duplex(PING.len() * 10);
        let (monitor, mut socket) = monitored(server);
        let flood = tokio::spawn(async move {
            client.write_all(&PREFACE).await?;
            let mut sent = 0_u32;
            while client.write_all(&PING).await.is_ok() {
                sent += 1;
            }
            Ok::<_, io::Error>(sent)
        });
        let (begun, mut buffer) = (Instant::now(), [0; 170]);
        let at_once = loop {
            let before = begun.elapsed();
            let read = socket.read(&mut buffer).await;
            assert!(read.expect("nothing is cut yet") > 0, "it goes on");
            monitor.budget().refill();
            if begun.elapsed() > before {
                break before;
            }
        };
        assert_eq!(at_once, Duration::ZERO, "a beginning is not held up");
        while matches!(socket.read(&mut buffer).await, Ok(1..)) {
            monitor.budget().refill();
        }
        let took = begun.elapsed();
        assert!(
            (900..1_300).contains(&took.as_millis()),
            "the burst took {took:?}"
        );
        assert_eq!(monitor.abuse(), Some(Abuse::Control));
        drop(socket);
        let sent = flood.await.expect("it ends").expect("it began");
        assert!((10 * CONTROL..13 * CONTROL).contains(&sent), "{sent}");
    }

    /// Returns the frames that open and reset each of these `calls`, as a server sees them if it
    /// reads late.
    fn given_up(calls: std::ops::Range<u32>) -> Vec<u8> {
        let both = |call: u32| {
            let stream = (2 * call + 1).to_be_bytes();
            let made = [&[0, 0, 1, 1, 5][..], &stream, &[0x83]].concat();
            let reset = [&[0, 0, 4, 3, 0][..], &stream, &[0, 0, 0, 8]].concat();
            [made, reset].concat()
        };
        calls.flat_map(both).collect()
    }

    /// Reads the `said` bytes that the client has sent, and returns how long that took.
    async fn read(socket: &mut MonitoredSocket<DuplexStream>, said: usize) -> Duration {
        let begun = Instant::now();
        let read = socket.read_exact(&mut vec![0; said]).await;
        read.expect("nothing is cut");
        socket.monitor.budget().refill();
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_were_given_up_while_their_client_was_not_read_do_not_hold_it_up_again() {
        let (mut client, server) = duplex(1 << 20);
        let (_monitor, mut socket) = monitored(server);
        let mut say = async |said: &[u8]| {
            client.write_all(said).await.expect("there is room");
            read(&mut socket, said.len()).await
        };
        // A plausible number of cancellations to pile up while ferry was not reading.
        let first = [&PREFACE[..], &given_up(0..400)].concat();
        assert_eq!(say(&first).await, Duration::ZERO);
        let delay = say(&given_up(400..800)).await;
        assert!(delay > Duration::from_millis(100), "{delay:?}");
        assert_eq!(say(&given_up(800..801)).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_held_up_is_read_again_as_soon_as_answers_have_paid() {
        let (mut client, server) = duplex(1 << 20);
        let (_monitor, mut socket) = monitored(server);
        let said = [&PREFACE[..], &given_up(0..400)].concat();
        client.write_all(&said).await.expect("there is room");
        read(&mut socket, said.len()).await;
        client.write_all(&PING).await.expect("there is room");
        let mut buffer = [0; PING.len()];
        {
            let mut more = pin!(socket.read(&mut buffer));
            assert!(poll!(&mut more).is_pending(), "it is held up");
        }
        socket
            .write_all(&[0; 10 << 10])
            .await
            .expect("there is room");
        assert_eq!(read(&mut socket, PING.len()).await, Duration::ZERO);
    }

    #[tokio::test]
    async fn who_has_too_many_calls_open_is_not_read_while_it_takes_no_answers() {
        let (mut client, server) = duplex(PREFACE.len());
        let guards = Arc::new(Guards {
            max_streams_total: 1,
            ..Guards::default()
        });
        let accepted = Clients::of_a_test().admit("a client".into(), guards);
        let mut socket = FrameMonitor::new(&accepted).wrap(server);
        client.write_all(&PREFACE).await.expect("there is room");
        accepted.set_streams(1);
        read(&mut socket, PREFACE.len()).await;
        let answers = [0; 30];
        let taken = socket.write(&answers).await.expect("there is room");
        assert!(poll!(pin!(socket.write(&answers[taken..]))).is_pending());
        client.write_all(&PING).await.expect("there is room");
        let mut buffer = [0; PING.len()];
        {
            let mut more = pin!(socket.read(&mut buffer));
            assert!(poll!(&mut more).is_pending(), "its answers come first");
        }
        client
            .read_exact(&mut buffer)
            .await
            .expect("they are there");
        let rest = socket.write_all(&answers[taken..]).await;
        rest.expect("there is room");
        read(&mut socket, PING.len()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_that_is_held_up_by_us_is_not_late() {
        let (mut client, server) = duplex(1 << 20);
        let (monitor, mut socket) = monitored(server);
        let pings = PING.repeat(5 * CONTROL as usize);
        let half = &PING[..12];
        let said = [&PREFACE[..], &pings, half].concat();
        client.write_all(&said).await.expect("there is room");
        let mut buffer = vec![0; said.len()];
        socket.read_exact(&mut buffer).await.expect("it is there");
        monitor.budget().refill();
        let more = socket.read(&mut buffer);
        assert!(
            tokio::time::timeout(Duration::from_millis(1), more)
                .await
                .is_err()
        );
        tokio::time::advance(Duration::from_millis(300)).await;
        assert!(!monitor.is_incomplete_for(Duration::from_millis(100)));
        tokio::time::advance(Duration::from_millis(300)).await;
        assert!(monitor.is_incomplete_for(Duration::from_millis(100)));
    }
}
