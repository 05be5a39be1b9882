//! All of ferry's output to stderr: the log, and the plain messages that commands print with
//! [`say`].
//!
//! In a server, a dedicated thread does the writing. A write to a pipe blocks when its reader has
//! stalled, and that must never happen to a thread that serves calls. If the queue is full, further
//! lines are dropped, and the log reports how many. `tracing-appender` would do the same, but it
//! reports a full queue on stdout at exit, which may be the same pipe.

use std::{
    borrow::Cow,
    env,
    fmt::Display,
    fs::File,
    io::{self, Write},
    mem,
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    sync::{
        Condvar, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use ferry_base::printable::printable_lines;
use ferry_layers::internal::lock;
use tracing_subscriber::fmt::{
    format::Writer,
    time::{FormatTime as _, SystemTime},
};

/// The most bytes in the queue, about ten thousand lines. The writing thread may hold as many
/// again.
const WAITING_MAX: usize = 4 << 20;
/// How long the process waits at exit for the queued lines to be written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The process's queue. Until [`start`] creates it, [`say`] writes directly to stderr.
static STDERR: OnceLock<Queue> = OnceLock::new();
static IN_JSON: AtomicBool = AtomicBool::new(false);
/// Whether stderr is connected to systemd's journal. A child process with a different stderr also
/// inherits `JOURNAL_STREAM`, so the variable must match stderr's device and inode; see
/// systemd.exec(5).
static TO_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    env::var("JOURNAL_STREAM").is_ok_and(|journal| stream_id().is_ok_and(|own| own == journal))
});

/// Starts the thread that does all further writing to stderr, and returns the queue for the log to
/// write to.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(super) fn start() -> io::Result<&'static Queue> {
    let queue = || STDERR.get_or_init(Queue::default);
    let thread = thread::Builder::new().name("ferry-stderr".to_owned());
    thread.spawn(move || queue().write_to(io::stderr()))?;
    Ok(queue())
}

/// Makes [`say`] write JSON objects in the log's format, for a log collector that parses all of
/// stderr.
pub(super) fn use_json() {
    IN_JSON.store(true, Ordering::Relaxed);
}

/// Writes a plain message to stderr, with control characters escaped, in order with all earlier
/// output. Write errors are ignored.
pub(super) fn say(line: impl Display) {
    let line = match IN_JSON.load(Ordering::Relaxed) {
        true => format!("{}\n", in_json(&line.to_string())),
        false => format!("{line}\n"),
    };
    let line = printable_lines(&line);
    let line = framed(line.as_bytes());
    match STDERR.get() {
        Some(queue) => queue.push(&line),
        None => drop(io::stderr().write_all(&line)),
    }
}

/// Returns stderr's `device:inode`, in the format of `JOURNAL_STREAM`.
fn stream_id() -> io::Result<String> {
    let stream = File::from(io::stderr().as_fd().try_clone_to_owned()?).metadata()?;
    Ok(format!("{}:{}", stream.dev(), stream.ino()))
}

/// Returns `record` with syslog priorities added if stderr is the journal, and otherwise unchanged.
fn framed(record: &[u8]) -> Cow<'_, [u8]> {
    match *TO_JOURNAL {
        true => Cow::Owned(with_priority(&String::from_utf8_lossy(record)).into_bytes()),
        false => Cow::Borrowed(record),
    }
}

/// Puts the record's syslog priority before each of its lines; see sd-daemon(3).
fn with_priority(record: &str) -> String {
    let level = if record.starts_with('{') {
        let field = record.split_once(r#""level":""#);
        field.and_then(|(_, value)| value.split('"').next())
    } else {
        let has_timestamp = record.starts_with(|first: char| first.is_ascii_digit());
        record.split_whitespace().nth(usize::from(has_timestamp))
    };
    let priority = match level {
        Some("ERROR" | "error:") => "<3>",
        Some("WARN" | "warning:") => "<4>",
        Some("DEBUG" | "TRACE") => "<7>",
        _ => "<6>",
    };
    let lines = record.split_inclusive('\n');
    lines.flat_map(|line| [priority, line]).collect()
}

/// Converts `line` into a JSON log record. The prefix `error: ` or `warning: ` determines the
/// level.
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

/// Waits until all queued lines are written, or until [`EXIT_FLUSH_TIMEOUT`] has passed.
pub(super) fn finish() {
    if let Some(queue) = STDERR.get() {
        queue.finish(EXIT_FLUSH_TIMEOUT);
    }
}

/// The queue of lines for the writing thread.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    /// Notified when a line enters an empty queue, and when the writing thread has finished a
    /// write.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    lines: Vec<u8>,
    /// The number of lines dropped because the queue was full, since the writing thread last
    /// emptied it.
    lost: u64,
    /// Whether the writing thread holds lines that it has not yet written.
    is_writing: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // Ignoring poison is safe: no code that holds this lock can panic halfway through an
        // update.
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

    /// Writes queued lines to `to` as they arrive. Never returns.
    fn write_to(&self, mut to: impl Write) {
        loop {
            let (lines, lost) = self.next();
            if lost > 0 {
                // The warning is queued behind the lines just taken, so it appears where the
                // dropped lines would have been.
                tracing::warn!(
                    lost,
                    "log lines were dropped: the reader of stderr is too slow"
                );
            }
            // Ignore errors: they mean that nobody reads stderr any more.
            let _ = to.write_all(&lines);
        }
    }

    /// Waits until the queue is not empty, and then takes all its lines and the count of dropped
    /// ones.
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
        // Ignore a timeout: the process exits whether or not the lines were written.
        let _ = self.changed.wait_timeout_while(self.lock(), within, busy);
    }
}

impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(&framed(line));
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
    fn the_journal_gets_each_lines_priority() {
        for (record, priority) in [
            ("2026-01-01T00:00:00Z ERROR ferry: full", 3),
            ("2026-01-01T00:00:00Z  WARN ferry: slow", 4),
            ("2026-01-01T00:00:00Z  INFO ferry: ERROR", 6),
            ("2026-01-01T00:00:00Z DEBUG ferry: sent", 7),
            (r#"{"timestamp":"2026","level":"WARN"}"#, 4),
            ("warning: cut", 4),
            ("ferry proxy: listening", 6),
        ] {
            assert_eq!(with_priority(record), format!("<{priority}>{record}"));
        }
        assert_eq!(with_priority("error: a\nb\n"), "<3>error: a\n<3>b\n");
    }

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
