//! Misbehaving clients for the tests and the benchmark of ferry's guards. Each runs on its own
//! thread, and repeats one pattern of raw HTTP/2 frames, usually as fast as its socket allows.
//! Clients that read their replies reconnect whenever ferry closes the connection.

use std::{
    io::{self, BufReader, ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use super::frames::{END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, SETTINGS, frame};

pub(crate) const DATA: u8 = 0;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;
/// A frame type that no RFC defines.
const UNKNOWN: u8 = 0xfa;

/// The size of a frame's header, in bytes.
const HEAD: usize = 9;
/// HTTP/2's initial flow-control window for a connection, in bytes. The clients respect flow
/// control: otherwise they would be disconnected for that violation, and no guard would be tested.
const FIRST_WINDOW: usize = 65_535;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Returns the first bytes of every client: the connection preface and an empty SETTINGS frame.
pub(crate) fn opening() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()
}

/// Encodes an HPACK literal field without indexing.
pub(crate) fn literal(name: &str, value: &str) -> Vec<u8> {
    let mut field = vec![0];
    for text in [name, value] {
        number(&mut field, text.len(), 0x7f);
        field.extend(text.as_bytes());
    }
    field
}

/// Appends an HPACK integer; `most` is the largest value that its prefix holds.
fn number(into: &mut Vec<u8>, mut value: usize, most: usize) {
    let byte = |value: usize| u8::try_from(value).expect("below 256");
    if value < most {
        return into.push(byte(value));
    }
    into.push(byte(most));
    value -= most;
    while value >= 0x80 {
        into.push(byte(value % 0x80 + 0x80));
        value /= 0x80;
    }
    into.push(byte(value));
}

/// Returns the header block of a gRPC call to `path`.
pub(crate) fn block(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86]; // :method POST, :scheme http
    for (name, value) in [
        (":path", path),
        (":authority", "ferry"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ] {
        block.extend(literal(name, value));
    }
    block
}

/// Returns a HEADERS frame that starts a call and leaves its stream open.
pub(crate) fn call(stream: u32, path: &str) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &block(path))
}

fn reset(stream: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())
}

/// One kind of attack.
#[derive(Clone, Copy)]
pub(crate) struct Attack {
    /// The name by which [`named`] finds the attack.
    pub(crate) name: &'static str,
    /// The reason under which ferry's metrics count the refusal of this attack.
    pub(crate) refused: &'static str,
    /// Returns the bytes to send once per connection, after [`opening`].
    first: fn() -> Vec<u8>,
    /// Returns the bytes to send in the given round.
    again: fn(u32) -> Vec<u8>,
    /// The pause between two rounds.
    pause: Duration,
    /// Whether the client reads and discards the replies. A client that does not read keeps its
    /// connection open until the attack ends, even if its writes fail.
    reads: bool,
}

/// Frames or calls per round. This is large enough to make the client's overhead per round
/// negligible.
const AT_ONCE: u32 = 256;
const PATH: &str = "/test.Streams/SilentUntilLeft";
const BATCHED: &str = super::client::CREATE;

fn nothing() -> Vec<u8> {
    Vec::new()
}

/// Returns the stream ids of a round: `AT_ONCE` unused odd numbers.
fn streams(round: u32) -> impl Iterator<Item = u32> {
    let first = round * AT_ONCE;
    (first..first + AT_ONCE).map(|number| 2 * number + 1)
}

const fn attack(
    name: &'static str,
    refused: &'static str,
    first: fn() -> Vec<u8>,
    again: fn(u32) -> Vec<u8>,
) -> Attack {
    Attack {
        name,
        refused,
        first,
        again,
        pause: Duration::ZERO,
        reads: true,
    }
}

/// All attacks.
pub(crate) const ATTACKS: [Attack; 15] = [
    attack("pings", "control_frames", nothing, |_| {
        frame(PING, 0, 0, &[7; 8]).repeat(AT_ONCE as usize)
    }),
    attack("settings", "control_frames", nothing, |_| {
        // Sets the streams' initial window size to the same value again and again.
        frame(SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0]).repeat(AT_ONCE as usize)
    }),
    attack("unknown frames", "control_frames", nothing, |_| {
        frame(UNKNOWN, 0, 0, &[]).repeat(AT_ONCE as usize)
    }),
    attack(
        "window updates",
        "control_frames",
        || call(1, PATH),
        |_| {
            // The increment is one byte, so the window takes long to overflow.
            frame(WINDOW_UPDATE, 0, 1, &1_u32.to_be_bytes()).repeat(AT_ONCE as usize)
        },
    ),
    attack(
        "empty DATA",
        "http2",
        || call(1, PATH),
        |_| frame(DATA, 0, 1, &[]).repeat(AT_ONCE as usize),
    ),
    attack(
        "tiny DATA",
        "control_frames",
        || call(1, PATH),
        |_| frame(DATA, 0, 1, &[0]).repeat(AT_ONCE as usize),
    ),
    attack(
        "CONTINUATION",
        "http2",
        || frame(HEADERS, END_STREAM, 1, &block(PATH)),
        |_| frame(CONTINUATION, 0, 1, &literal("x-more", &"x".repeat(100))).repeat(64),
    ),
    attack("header bomb", "http2", nothing, |round| {
        // Index a field of 4 KB, and then refer to it 1,000 times.
        let mut bomb = block(PATH);
        let mut kept = vec![0x40];
        for text in ["x-bomb", &"x".repeat(4_000)] {
            number(&mut kept, text.len(), 0x7f);
            kept.extend(text.as_bytes());
        }
        bomb.extend(kept);
        bomb.extend([0x80 | 62; 1_000]);
        frame(HEADERS, END_HEADERS | END_STREAM, 2 * round + 1, &bomb)
    }),
    attack("rapid reset", "resets", nothing, |round| {
        let calls = streams(round).map(|stream| [call(stream, PATH), reset(stream)].concat());
        calls.collect::<Vec<_>>().concat()
    }),
    attack("rapid reset, batched", "resets", nothing, |round| {
        let calls = streams(round).map(|stream| [call(stream, BATCHED), reset(stream)].concat());
        calls.collect::<Vec<_>>().concat()
    }),
    attack("made you reset", "http2", nothing, |round| {
        // HTTP/2 forbids this header, so ferry has to reset the stream.
        let faulty = [block(PATH), literal("connection", "close")].concat();
        let calls = streams(round).map(|stream| frame(HEADERS, END_HEADERS, stream, &faulty));
        calls.collect::<Vec<_>>().concat()
    }),
    attack("half messages", "unfinished_bytes", nothing, |round| {
        // Send only the first 16 KiB of each 1 MiB message.
        let half = [&[0, 0, 16, 0, 0][..], &[7; 16 << 10][..]].concat();
        let calls = (0..4).map(|place| {
            let stream = 2 * (4 * round + place) + 1;
            let (now, then) = half.split_at(8 << 10);
            let parts = [frame(DATA, 0, stream, now), frame(DATA, 0, stream, then)];
            [call(stream, BATCHED), parts.concat()].concat()
        });
        calls.collect::<Vec<_>>().concat()
    }),
    Attack {
        pause: Duration::from_millis(20),
        ..attack(
            "slow headers",
            "frame_timeout",
            || frame(HEADERS, END_STREAM, 1, &block(PATH))[..20].to_vec(),
            |round| {
                block(PATH)
                    .get(11 + round as usize)
                    .map_or(vec![0], |byte| vec![*byte])
            },
        )
    },
    Attack {
        pause: Duration::from_millis(20),
        ..attack("open calls", "http2", nothing, |round| {
            let calls = streams(round).map(|stream| call(stream, PATH));
            calls.collect::<Vec<_>>().concat()
        })
    },
    Attack {
        reads: false,
        ..attack(
            "unread answers",
            "streams",
            || {
                // Index the path, so that later calls refer to it with one byte. Each call is then
                // smaller than its reply.
                let path = format!("/grpc.health.v1.Health/{}", "x".repeat(3_900));
                let mut block = vec![0x83, 0x86, 0x44];
                number(&mut block, path.len(), 0x7f);
                block.extend(path.as_bytes());
                let call = frame(HEADERS, END_HEADERS | END_STREAM, 1, &block);
                [frame(SETTINGS, 0, 0, &[0, 1, 0, 0, 0, 0]), call].concat()
            },
            |round| {
                let block = [0x83, 0x86, 0x80 | 62];
                let call = |stream| frame(HEADERS, END_HEADERS | END_STREAM, stream, &block);
                streams(round + 1).map(call).collect::<Vec<_>>().concat()
            },
        )
    },
];

/// Returns the attack called `name`.
pub(crate) fn named(name: &str) -> Attack {
    let found = ATTACKS.into_iter().find(|attack| attack.name == name);
    found.unwrap_or_else(|| panic!("no attack is called {name}"))
}

/// A running attack, which stops when this is dropped.
pub(crate) struct Hostile {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Hostile {
    pub(crate) fn begin(attack: Attack, target: SocketAddr) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                // An error is expected: ferry closed the connection, so reconnect.
                let _ = attack.once(target, &stopped);
            }
        });
        Self {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Hostile {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The write timeout keeps a blocked write from hanging this join.
            let _ = thread.join();
        }
    }
}

impl Attack {
    fn once(&self, target: SocketAddr, stop: &AtomicBool) -> std::io::Result<()> {
        let mut socket = TcpStream::connect(target)?;
        socket.set_write_timeout(Some(Duration::from_millis(200)))?;
        let window = Arc::new(AtomicUsize::new(FIRST_WINDOW));
        if !self.reads {
            let is_over = || stop.load(Ordering::Relaxed);
            let said = self.say(&mut socket, &window, is_over);
            while !is_over() {
                thread::sleep(Duration::from_millis(5));
            }
            return said;
        }
        let heard = BufReader::new(socket.try_clone()?);
        let allowed = Arc::clone(&window);
        // Discard the replies, since unread replies would stall the client.
        let reader = thread::spawn(move || hear(heard, &allowed));
        let is_over = || stop.load(Ordering::Relaxed) || reader.is_finished();
        let said = self.say(&mut socket, &window, is_over);
        let _ = socket.shutdown(Shutdown::Both);
        let _ = reader.join();
        said
    }

    fn say(
        &self,
        socket: &mut TcpStream,
        window: &AtomicUsize,
        is_over: impl Fn() -> bool,
    ) -> io::Result<()> {
        send(socket, &[opening(), (self.first)()].concat(), &is_over)?;
        let mut round = 0;
        while !is_over() {
            let frames = (self.again)(round);
            let data = data_bytes(&frames);
            while window.load(Ordering::Relaxed) < data && !is_over() {
                thread::sleep(Duration::from_millis(1));
            }
            window.fetch_sub(data, Ordering::Relaxed);
            send(socket, &frames, &is_over)?;
            round += 1;
            thread::sleep(self.pause);
        }
        Ok(())
    }
}

/// Reads and discards all frames, and adds each connection-level WINDOW_UPDATE to `window`.
fn hear(mut heard: impl Read, window: &AtomicUsize) -> io::Result<()> {
    loop {
        let mut head = [0; HEAD];
        heard.read_exact(&mut head)?;
        let mut payload = vec![0; payload_bytes(&head)];
        heard.read_exact(&mut payload)?;
        if let (WINDOW_UPDATE, [0, 0, 0, 0], &[a, b, c, d]) = (head[3], &head[5..], &payload[..]) {
            let more = u32::from_be_bytes([a, b, c, d]) as usize;
            window.fetch_add(more, Ordering::Relaxed);
        }
    }
}

/// Returns the payload length in a frame's header.
fn payload_bytes(head: &[u8]) -> usize {
    u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize
}

/// Returns the total payload size of the DATA frames in `frames`.
fn data_bytes(mut frames: &[u8]) -> usize {
    let mut bytes = 0;
    while let Some((head, rest)) = frames.split_at_checked(HEAD) {
        let payload = payload_bytes(head);
        bytes += if head[3] == DATA { payload } else { 0 };
        frames = rest.get(payload..).unwrap_or_default();
    }
    bytes
}

/// Writes all of `bytes`, and retries after a write timeout until `is_over`. A throttled client
/// must stay until ferry disconnects it, because reconnecting would give it a fresh budget.
fn send(socket: &mut TcpStream, mut bytes: &[u8], is_over: &impl Fn() -> bool) -> io::Result<()> {
    while !bytes.is_empty() {
        match socket.write(bytes) {
            Ok(sent) => bytes = &bytes[sent..],
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::Interrupted if !is_over() => {}
                _ => return Err(error),
            },
        }
    }
    Ok(())
}
