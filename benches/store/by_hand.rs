//! The baseline of the store benchmark, which writes to RocksDB directly. It shows what the disk
//! and the library allow without Raft, sockets or a separate log. There is one thread for each
//! caller of the batched load. Each thread writes a batch and syncs the write-ahead log, and
//! RocksDB combines their syncs.
//!
//! The options are RocksDB's defaults, except that there are two background jobs and no
//! compression, which this build lacks.

use std::{
    path::Path,
    process,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Instant,
};

use anyhow::Result;
use rocksdb::{DB, DBCompressionType, Options, WriteBatch, WriteOptions};

use super::{
    Shape,
    figures::{Figures, Latency, watch},
    sessions,
};

/// The sessions that the threads have taken, and those that are durable.
#[derive(Default)]
struct Counts {
    taken: AtomicU64,
    done: AtomicU64,
}

pub(super) fn measure(count: u64, home: &Path) -> Result<Figures> {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_compression_type(DBCompressionType::None);
    options.set_max_background_jobs(2);
    let db = DB::open(&options, home)?;
    let counts = Counts::default();
    let load = || {
        let mut took = thread::scope(|scope| {
            let threads = 0..Shape::Batched.calls().callers;
            let writers = threads.map(|_| scope.spawn(|| write(&db, count, &counts)));
            let mut all = Vec::new();
            for writer in writers.collect::<Vec<_>>() {
                all.extend(writer.join().expect("no writer panics")?);
            }
            anyhow::Ok(all)
        })?;
        took.sort_by(f64::total_cmp);
        let at = |percent: usize| took[(took.len() - 1) * percent / 100];
        Ok(Latency {
            p50: at(50),
            p99: at(99),
            max: at(100),
        })
    };
    let done = || counts.done.load(Ordering::Relaxed);
    watch(process::id(), home, count, done, load)
}

/// Writes batches until `count` sessions are taken. Returns the milliseconds of each write.
fn write(db: &DB, count: u64, counts: &Counts) -> Result<Vec<f64>> {
    let (sessions, size) = (sessions(), u64::from(Shape::Batched.calls().batch_size));
    let mut options = WriteOptions::default();
    options.set_sync(true);
    let mut took = Vec::new();
    loop {
        let first = counts.taken.fetch_add(size, Ordering::Relaxed);
        if first >= count {
            return Ok(took);
        }
        let mut batch = WriteBatch::default();
        for number in first..count.min(first + size) {
            batch.put(sessions.client_id(number), sessions.value(number));
        }
        let (written, since) = (batch.len() as u64, Instant::now());
        db.write_opt(batch, &options)?;
        took.push(since.elapsed().as_secs_f64() * 1e3);
        counts.done.fetch_add(written, Ordering::Relaxed);
    }
}
