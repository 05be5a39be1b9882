//! Tells a torn end of the log's write-ahead files from damage, before RocksDB opens them.
//!
//! RocksDB cannot: it takes a wrong length for the end of a file, and drops what follows. A power
//! failure only leaves writes out that were never synced, and only as missing sectors or a short
//! file. Anything else is damage, and so is a gap in front of a write that was synced.

use std::{
    fs::{self, OpenOptions},
    io,
    path::{Path, PathBuf},
};

use crate::disk::{RESTORE, database};

/// A file is a series of blocks of this many bytes, and no record crosses their bounds.
const BLOCK: usize = 32 << 10;
/// A record begins with a checksum (4 bytes), a length (2) and a type (1).
const HEADER: usize = 7;
/// The types of records: a whole write, or its first, a middle or its last part.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// A write begins with the sequence number of its first change (8 bytes) and their count (4).
const WRITE_HEADER: usize = 12;
/// The most bytes for each change of a write that is not synced. Those hold only commit indexes.
const UNSYNCED_CHANGE: u64 = 63;
/// What a disk writes at once, in bytes.
const SECTOR: usize = 512;

/// Checks the write-ahead files of the database at `path`, and cuts off a torn end. Blocks.
///
/// # Errors
/// If one is damaged. Nothing is changed then.
pub(super) fn recover(path: &Path) -> io::Result<()> {
    let (mut torn, mut next) = (Vec::new(), None);
    for file in files(path)?.into_iter().rev() {
        let bytes = fs::read(&file)?;
        match condition(&bytes, next) {
            Condition::Whole => {}
            Condition::Torn(end) => torn.push((file, end, bytes.len() - end)),
            Condition::Damaged(at) => {
                return Err(database::invalid_data(format!(
                    "log file {} is damaged at byte {at}, and acknowledged writes may be lost; \
                     {RESTORE}",
                    file.display()
                )));
            }
        }
        next = write_at(&bytes, 0, 0).or(next);
    }
    for (file, end, dropped) in torn {
        tracing::error!(
            "log file {}: its last {dropped} bytes are an incomplete write, and are dropped. After \
             a crash or a power failure, that write was never acknowledged. Otherwise the disk \
             has lost data: {RESTORE}",
            file.display()
        );
        let file = OpenOptions::new().write(true).open(file)?;
        file.set_len(end as u64)?;
        file.sync_all()?;
    }
    Ok(())
}

/// The write-ahead files, oldest first.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut numbered = Vec::new();
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".log"));
        let number = number.and_then(|number| number.parse::<u64>().ok());
        numbered.extend(number.map(|number| (number, entry.path())));
    }
    numbered.sort_unstable();
    Ok(numbered.into_iter().map(|(_, file)| file).collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Whole,
    /// It is whole up to this offset, and the rest may never have been synced.
    Torn(usize),
    /// The record at this offset is damaged.
    Damaged(usize),
}

/// The condition of a `file`. `next` is the first sequence number of the files after it.
fn condition(file: &[u8], next: Option<u64>) -> Condition {
    let Intact { end, bad, sequence } = intact(file);
    if end == file.len() {
        return Condition::Whole;
    }
    let later = (bad + 1..file.len()).filter_map(|at| Some((at, write_at(file, at, sequence)?)));
    let mut writes = vec![(end, sequence)];
    writes.extend(later);
    let is_last = writes.len() == 1;
    writes.extend(next.map(|next| (file.len(), next)));
    // A write begins only after the one before it has been synced, if that needs a sync.
    let was_synced = writes.windows(2).any(|pair| {
        let ((from, first), (to, after)) = (pair[0], pair[1]);
        let padding = 2 * HEADER * (to / BLOCK - from / BLOCK);
        let unsynced = after.saturating_sub(first).saturating_mul(UNSYNCED_CHANGE);
        // The first number of a file whose first write is lost is unknown.
        let unsynced = if first == 0 { SECTOR as u64 } else { unsynced };
        (to - from).saturating_sub(padding) as u64 > unsynced
    });
    match !was_synced && (lacks_sector(file, bad) || is_last && is_cut(file, bad)) {
        true => Condition::Torn(end),
        false => Condition::Damaged(bad),
    }
}

/// The start of a file that holds whole writes.
struct Intact {
    end: usize,
    /// Where the first record after it is wrong or missing.
    bad: usize,
    /// The sequence number of the write after it; 0 if it is empty.
    sequence: u64,
}

fn intact(file: &[u8]) -> Intact {
    let (mut end, mut at, mut sequence) = (0, 0, 0);
    let (mut head, mut is_begun) = (Vec::with_capacity(WRITE_HEADER), false);
    loop {
        let left = BLOCK - at % BLOCK;
        at += if left < HEADER { left } else { 0 };
        let found = record(file, at).filter(|(kind, _)| matches!(*kind, MIDDLE | LAST) == is_begun);
        let Some((kind, content)) = found else {
            let bad = at.min(file.len());
            return Intact { end, bad, sequence };
        };
        head.extend(content.iter().take(WRITE_HEADER - head.len()));
        at += HEADER + content.len();
        is_begun = matches!(kind, FIRST | MIDDLE);
        if !is_begun {
            if let Some((first, count)) = head.split_first_chunk() {
                let count = count.try_into().map_or(0, u32::from_le_bytes);
                sequence = u64::from_le_bytes(*first).saturating_add(count.into());
            }
            head.clear();
            end = at;
        }
    }
}

/// The checksum, length and type of the record `at` an offset.
fn header(file: &[u8], at: usize) -> Option<(u32, usize, u8)> {
    let &[a, b, c, d, low, high, kind] = file.get(at..)?.first_chunk::<HEADER>()?;
    let len = usize::from(u16::from_le_bytes([low, high]));
    Some((u32::from_le_bytes([a, b, c, d]), len, kind))
}

/// The type and content of the record `at` an offset, if it is right.
fn record(file: &[u8], at: usize) -> Option<(u8, &[u8])> {
    let (sum, len, kind) = header(file, at)?;
    let fits = (FULL..=LAST).contains(&kind) && at % BLOCK + HEADER + len <= BLOCK;
    let covered = file.get(at + HEADER - 1..at + HEADER + len)?;
    (fits && checksum(covered) == sum).then_some((kind, &covered[1..]))
}

/// RocksDB's masked CRC-32C of a record's type and content.
fn checksum(covered: &[u8]) -> u32 {
    let sum = crc32c::crc32c(covered);
    sum.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// The sequence number of the write that begins `at` an offset, if one does and it comes `after`
/// that number.
fn write_at(file: &[u8], at: usize, after: u64) -> Option<u64> {
    let (_, len, FULL | FIRST) = header(file, at)? else {
        return None;
    };
    let first = u64::from_le_bytes(*file.get(at + HEADER..)?.first_chunk()?);
    // This spares most offsets the checksum.
    let ahead = if after == 0 {
        1 << 48
    } else {
        file.len() as u64
    };
    let is_likely = len >= size_of_val(&first) && first > after && first - after <= ahead;
    (is_likely && record(file, at).is_some()).then_some(first)
}

/// Whether a sector of the record at `bad` is zeros, from the record's start on.
fn lacks_sector(file: &[u8], bad: usize) -> bool {
    let len = header(file, bad).map_or(0, |(_, len, _)| len);
    let end = file.len().min(bad + HEADER + len);
    let later = (bad.next_multiple_of(SECTOR)..end).step_by(SECTOR);
    [bad].into_iter().chain(later).any(|start| {
        let sector = &file[start..file.len().min((start + 1).next_multiple_of(SECTOR))];
        sector.iter().all(|byte| *byte == 0)
    })
}

/// Whether the file ends within the record at `bad`, and not just its length is wrong.
fn is_cut(file: &[u8], bad: usize) -> bool {
    header(file, bad).is_none_or(|(sum, len, _)| {
        bad + HEADER + len > file.len() && checksum(&file[bad + HEADER - 1..]) != sum
    })
}

#[cfg(test)]
mod tests;
