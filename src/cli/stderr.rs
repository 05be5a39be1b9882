//! Everything that a serving ferry writes to stderr: its log, and a few lines for
//! people.
//!
//! A dedicated thread does the writing, because a pipe whose reader has stopped blocks
//! its writer, and that must never be a thread that answers calls. If too much is
//! waiting, further lines are dropped, and the log says how many. `tracing-appender`
//! would do the same, but reports a full queue on stdout at the end, which may be the
//! same pipe.

use std::{
    fmt::Display,
    io::{self, Write},
    mem,
    sync::{
        Condvar, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use ferry_layers::lock::lock;
use tracing_subscriber::fmt::{
    format::Writer,
    time::{FormatTime as _, SystemTime},
};

/// The most bytes that wait, about ten thousand lines. As many again may be on their
/// way out.
const WAITING_MAX: usize = 4 << 20;
/// How long the process waits at its end for the last lines to be written.
const LAST_LINES: Duration = Duration::from_secs(1);

/// This process's queue, once it serves.
static STDERR: OnceLock<Queue> = OnceLock::new();
static IN_JSON: AtomicBool = AtomicBool::new(false);

/// Starts the thread that writes to stderr from now on. The log writes its lines to the
/// queue that this returns.
///
/// # Errors
/// If the system gives no thread.
pub(super) fn start() -> io::Result<&'static Queue> {
    let queue = || STDERR.get_or_init(Queue::default);
    let thread = thread::Builder::new().name("ferry-stderr".to_owned());
    thread.spawn(move || queue().write_to(io::stderr()))?;
    Ok(queue())
}

/// Makes the lines for people JSON objects like the log's, for a log collector that
/// parses all of stderr.
pub(super) fn use_json() {
    IN_JSON.store(true, Ordering::Relaxed);
}

/// Writes a line for people, in order with everything written before. If nobody reads
/// stderr, that is no error.
pub(super) fn say(line: impl Display) {
    let line = match IN_JSON.load(Ordering::Relaxed) {
        true => format!("{}\n", in_json(&line.to_string())),
        false => format!("{line}\n"),
    };
    match STDERR.get() {
        Some(queue) => queue.push(line.as_bytes()),
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// The line as a JSON log line; its level comes from its first word.
fn in_json(line: &str) -> serde_json::Value {
    let (level, message) = match line.split_once(": ") {
        Some(("error", message)) => ("ERROR", message),
        Some(("warning", message)) => ("WARN", message),
        _ => ("INFO", line),
    };
    let mut timestamp = String::new();
    // Writing to a String does not fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
    serde_json::json!({
        "timestamp": timestamp, "level": level, "message": message, "target": "ferry",
    })
}

/// Waits until everything is written, for [`LAST_LINES`] at most.
pub(super) fn finish() {
    if let Some(queue) = STDERR.get() {
        queue.finish(LAST_LINES);
    }
}

/// Lines that wait for the writing thread.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    /// Signalled when the first line arrives, and when all are written.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    lines: Vec<u8>,
    /// Lines dropped for want of room since the writer last took some.
    lost: u64,
    /// Whether the writer holds lines that are not written yet.
    is_writing: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // No code that holds this lock can panic half way.
        lock(&self.waiting)
    }

    fn push(&self, line: &[u8]) {
        let mut waiting = self.lock();
        if waiting.lines.len() + line.len() > WAITING_MAX {
            waiting.lost += 1;
            return;
        }
        let is_first = waiting.lines.is_empty();
        waiting.lines.extend_from_slice(line);
        drop(waiting);
        if is_first {
            self.changed.notify_all();
        }
    }

    /// Writes lines as they come, for ever.
    fn write_to(&self, mut to: impl Write) {
        loop {
            let (lines, lost) = self.next();
            if lost > 0 {
                // The warning lands in the queue behind the lines taken now, which is
                // where the dropped ones are missing.
                tracing::warn!(
                    lost,
                    "log lines were dropped: the reader of stderr is too slow"
                );
            }
            // An error means that nobody reads stderr any more, so nobody misses the
            // lines.
            let _ = to.write_all(&lines);
        }
    }

    /// Takes the lines that came since the last call, and waits if there are none.
    fn next(&self) -> (Vec<u8>, u64) {
        let mut waiting = self.lock();
        waiting.is_writing = false;
        self.changed.notify_all();
        let nothing = |waiting: &mut Waiting| waiting.lines.is_empty();
        let waiting = self.changed.wait_while(waiting, nothing);
        let mut waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        waiting.is_writing = true;
        (mem::take(&mut waiting.lines), mem::take(&mut waiting.lost))
    }

    fn finish(&self, within: Duration) {
        let busy = |waiting: &mut Waiting| waiting.is_writing || !waiting.lines.is_empty();
        // The process ends whether the lines were written or not.
        let _ = self.changed.wait_timeout_while(self.lock(), within, busy);
    }
}

impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_are_told_has_the_logs_form_where_that_is_json() {
        let said = in_json("error: a Raft group of this node has stopped: full");
        assert_eq!(said["level"], "ERROR");
        assert_eq!(
            said["message"],
            "a Raft group of this node has stopped: full"
        );
        assert_eq!(in_json("ferry proxy: listening on 1")["level"], "INFO");
        assert!(
            said["timestamp"]
                .as_str()
                .is_some_and(|at| at.ends_with('Z'))
        );
    }

    #[test]
    fn what_finds_no_room_is_counted_and_what_found_some_is_written_in_order() {
        let queue = Queue::default();
        queue.push(b"first\n");
        queue.push(&[b'x'; WAITING_MAX]);
        queue.push(b"second\n");
        queue.push(&[b'x'; WAITING_MAX]);
        assert_eq!(queue.next(), (b"first\nsecond\n".to_vec(), 2));
        queue.push(b"third\n");
        assert_eq!(queue.next(), (b"third\n".to_vec(), 0), "it is told once");
    }
}
