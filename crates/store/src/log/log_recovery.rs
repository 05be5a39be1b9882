//! Checks the log database's write-ahead files before RocksDB opens them, and distinguishes a
//! *torn* end from damage. `log_disk::open` calls this.
//!
//! RocksDB cannot distinguish them: it takes a record with a wrong length for the end of the file,
//! and drops everything after it. A power failure loses only writes that were never synced, and
//! shows only as zeroed sectors or a short file. Such an end is torn, and is cut off. Anything else
//! is damage, and so is a bad record in or before a write that is known to have been synced.
//!
//! Only commit indexes are written without a sync. So a write is known to have been synced if it is
//! too large to hold only those, and another write follows it. For example, a bad write begins at
//! byte 1000 with sequence number 50, and the next valid one at byte 1400 with number 52. Two
//! unsynced changes take at most 2 × 63 bytes, not 400, so the file is damaged.

use std::{
    fs::{self, OpenOptions},
    io,
    path::{Path, PathBuf},
};

use crate::disk::{RESTORE, database};

/// A write-ahead file consists of blocks of this many bytes. No record crosses a block boundary.
const BLOCK: usize = 32 << 10;
/// A record begins with a checksum (4 bytes), a length (2) and a type (1).
const HEADER: usize = 7;
/// The record types: a whole write, or the first, a middle or the last fragment of a write.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// A write begins with the sequence number of its first change (8 bytes) and the number of its
/// changes (4).
const WRITE_HEADER: usize = 12;
/// The most bytes that an unsynced write takes per change, including headers. Such writes hold only
/// commit indexes.
const UNSYNCED_CHANGE: u64 = 63;
/// The size of a disk sector, the unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;

/// Checks the write-ahead files of the database at `path`, and cuts off any torn end. Blocks the
/// thread.
///
/// # Errors
/// If a file is damaged. No file is changed in that case.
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

/// Returns the paths of the write-ahead files, oldest first.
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
    /// The file is intact up to this offset. The rest may never have been synced.
    Torn(usize),
    /// The record at this offset is damaged.
    Damaged(usize),
}

/// Classifies the contents of a write-ahead `file`. `next` is the first sequence number in the
/// later files, if they have one.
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
    // A write begins only after the previous one has finished its sync, if it needs one. So the
    // bytes between two writes were synced if they are too many for unsynced changes.
    let was_synced = writes.windows(2).any(|pair| {
        let ((from, first), (to, after)) = (pair[0], pair[1]);
        let padding = 2 * HEADER * (to / BLOCK - from / BLOCK);
        let unsynced = after.saturating_sub(first).saturating_mul(UNSYNCED_CHANGE);
        // If the file's first write is bad, its sequence number and so the number of changes are
        // unknown. Allow one sector.
        let unsynced = if first == 0 { SECTOR as u64 } else { unsynced };
        (to - from).saturating_sub(padding) as u64 > unsynced
    });
    match !was_synced && (lacks_sector(file, bad) || is_last && is_cut(file, bad)) {
        true => Condition::Torn(end),
        false => Condition::Damaged(bad),
    }
}

/// The longest prefix of a file that consists of complete, valid writes.
struct Intact {
    end: usize,
    /// The offset of the first invalid or missing record, at or after `end`.
    bad: usize,
    /// The sequence number of the first write after the prefix, or 0 if the prefix is empty.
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

/// Returns the checksum, length and type in the header of the record at offset `at`.
fn header(file: &[u8], at: usize) -> Option<(u32, usize, u8)> {
    let &[a, b, c, d, low, high, kind] = file.get(at..)?.first_chunk::<HEADER>()?;
    let len = usize::from(u16::from_le_bytes([low, high]));
    Some((u32::from_le_bytes([a, b, c, d]), len, kind))
}

/// Returns the type and content of the record at offset `at`, or `None` if it is not valid.
fn record(file: &[u8], at: usize) -> Option<(u8, &[u8])> {
    let (sum, len, kind) = header(file, at)?;
    let fits = (FULL..=LAST).contains(&kind) && at % BLOCK + HEADER + len <= BLOCK;
    let covered = file.get(at + HEADER - 1..at + HEADER + len)?;
    (fits && checksum(covered) == sum).then_some((kind, &covered[1..]))
}

/// Returns RocksDB's masked CRC-32C of a record's type and content.
fn checksum(covered: &[u8]) -> u32 {
    let sum = crc32c::crc32c(covered);
    sum.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Returns the sequence number of the write that begins at offset `at`. Returns `None` if no valid
/// write begins there, or if its number is not greater than `after`.
fn write_at(file: &[u8], at: usize, after: u64) -> Option<u64> {
    let (_, len, FULL | FIRST) = header(file, at)? else {
        return None;
    };
    let first = u64::from_le_bytes(*file.get(at + HEADER..)?.first_chunk()?);
    // Check first that the number is plausible, which avoids computing a checksum at most offsets.
    let ahead = if after == 0 {
        1 << 48
    } else {
        file.len() as u64
    };
    let is_likely = len >= size_of_val(&first) && first > after && first - after <= ahead;
    (is_likely && record(file, at).is_some()).then_some(first)
}

/// Returns whether any sector that the record at `bad` overlaps is all zeros. In the first sector,
/// only the bytes from `bad` on are checked.
fn lacks_sector(file: &[u8], bad: usize) -> bool {
    let len = header(file, bad).map_or(0, |(_, len, _)| len);
    let end = file.len().min(bad + HEADER + len);
    let later = (bad.next_multiple_of(SECTOR)..end).step_by(SECTOR);
    [bad].into_iter().chain(later).any(|start| {
        let sector = &file[start..file.len().min((start + 1).next_multiple_of(SECTOR))];
        sector.iter().all(|byte| *byte == 0)
    })
}

/// Returns whether the file ends within the record at `bad`. If the rest of the file matches the
/// record's checksum, the record is complete and only its length is damaged.
fn is_cut(file: &[u8], bad: usize) -> bool {
    header(file, bad).is_none_or(|(sum, len, _)| {
        bad + HEADER + len > file.len() && checksum(&file[bad + HEADER - 1..]) != sum
    })
}

#[cfg(test)]
mod tests;
