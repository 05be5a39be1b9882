//! Serializes a state of any size as a stream of checksummed blocks. Snapshot files and backups
//! both use this format.
//!
//! ```text
//! block:  length u32, content, crc32 u32   the first: the position, as JSON
//! …                                        the others: records, about 256 KiB each
//! end:    0 u32, number of records u64, crc32 u32
//! record: key length u32, key, value length u32, value
//! ```
//! Numbers are big-endian. Writer and reader hold only one block in memory at a time. An error
//! about corruption names the file.

use std::{
    io::{self, ErrorKind, Read, Write},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use rocksdb::{DB, IterateBounds, ReadOptions, Snapshot, WriteBatch};

use crate::{
    disk::{OTHER_VERSION, crash_point, database},
    state::{self, Position},
};

/// The size at which the writer ends a block of records. The last record may take the block beyond
/// it.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;
/// The largest block that may be written or read, in bytes. It is far above [`BLOCK_BYTES`],
/// because a record is never split across blocks.
const BLOCK_MAX: u32 = 1 << 30;

/// Describes a file for error messages: its kind, its path, and the remedy if it is corrupt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileLabel<'a> {
    pub(crate) what: &'static str,
    pub(crate) path: &'a Path,
    pub(crate) remedy: &'static str,
}

impl FileLabel<'_> {
    pub(crate) fn corrupt(&self, fault: &str) -> io::Error {
        let (what, path, remedy) = (self.what, self.path.display(), self.remedy);
        database::invalid_data(format!("{what} {path} is corrupt: {fault}; {remedy}"))
    }

    /// Adds the file's name to a read `error`. An unexpected end of the file is reported as
    /// corruption.
    fn unread(&self, error: io::Error) -> io::Error {
        match error.kind() {
            ErrorKind::UnexpectedEof => self.corrupt("it is truncated"),
            kind => io::Error::new(
                kind,
                format!("{} {}: {error}", self.what, self.path.display()),
            ),
        }
    }
}

/// Reads a state block by block.
pub(crate) struct Blocks<'a, R> {
    label: FileLabel<'a>,
    source: R,
}

impl<'a, R: Read> Blocks<'a, R> {
    /// Starts reading `source`, and checks that it begins with `magic`.
    pub(crate) fn begin(label: FileLabel<'a>, mut source: R, magic: [u8; 8]) -> io::Result<Self> {
        let mut found = [0; 8];
        let read = source.read_exact(&mut found);
        read.map_err(|error| label.unread(error))?;
        let FileLabel { what, path, .. } = label;
        match found {
            _ if found == magic => Ok(Self { label, source }),
            // The last byte of the magic is the format's version.
            [.., b'2'..=b'9'] if found[..7] == magic[..7] => Err(database::invalid_data(format!(
                "{what} {} {OTHER_VERSION}",
                path.display()
            ))),
            _ => Err(label.corrupt("its format is not one that this version reads")),
        }
    }

    /// Reads the next block as a *head*, which is a block of JSON.
    pub(crate) fn head<T: serde::de::DeserializeOwned>(&mut self) -> io::Result<T> {
        let head = match self.next()? {
            Next::Block(head) => head,
            Next::End(_) => return Err(self.label.corrupt("it has no header")),
        };
        let parsed = serde_json::from_slice(&head);
        parsed.map_err(|_| self.label.corrupt("its header does not parse"))
    }

    /// Reads the head that gives the state's position in the log.
    pub(crate) fn position(&mut self) -> io::Result<Position> {
        let (applied, membership) = self.head()?;
        Ok(Position {
            applied,
            membership,
        })
    }

    /// Reads all records, and passes each block of them to `take` as a write batch. Returns the
    /// number of records.
    pub(crate) fn records(
        &mut self,
        mut take: impl FnMut(WriteBatch) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut count = 0;
        loop {
            let block = match self.next()? {
                Next::Block(block) => block,
                Next::End(stored_count) if stored_count == count => return Ok(count),
                Next::End(_) => return Err(self.label.corrupt("its number of records is wrong")),
            };
            let mut batch = WriteBatch::default();
            let mut rest = &block[..];
            while !rest.is_empty() {
                let record = prefixed(&mut rest).zip(prefixed(&mut rest));
                let (key, value) =
                    record.ok_or_else(|| self.label.corrupt("a record is truncated"))?;
                batch.put(key, value);
                count += 1;
            }
            take(batch)?;
        }
    }

    /// Loads the records into `db`, an empty state database that has no readers yet, and returns
    /// their number. Aborts with an error once `is_closing` is set.
    pub(crate) fn load(&mut self, db: &DB, is_closing: &AtomicBool) -> io::Result<u64> {
        self.records(|batch| {
            if is_closing.load(Ordering::Relaxed) {
                let what = "the group is closing: the snapshot installation was aborted";
                return Err(io::Error::other(what));
            }
            state::write(db, batch)?;
            crash_point::reached(crash_point::INSTALL_HALF);
            Ok(())
        })
    }

    /// Checks that the source has no more data.
    pub(crate) fn end(&mut self) -> io::Result<()> {
        let behind = self.source.read(&mut [0]);
        match behind.map_err(|error| self.label.unread(error))? {
            0 => Ok(()),
            _ => Err(self.label.corrupt("there is more data after its end")),
        }
    }

    fn next(&mut self) -> io::Result<Next> {
        let len = u32::from_be_bytes(self.array()?);
        if len == 0 {
            let count = self.array::<8>()?;
            if u32::from_be_bytes(self.array()?) != crc32fast::hash(&count) {
                return Err(self.label.corrupt("the checksum of its end is wrong"));
            }
            return Ok(Next::End(u64::from_be_bytes(count)));
        }
        if len > BLOCK_MAX {
            return Err(self.label.corrupt("a block exceeds the maximum length"));
        }
        let mut block = Vec::new();
        let mut part = (&mut self.source).take(u64::from(len));
        let read = part.read_to_end(&mut block);
        if read.map_err(|error| self.label.unread(error))? != len as usize {
            return Err(self.label.corrupt("it is truncated"));
        }
        if u32::from_be_bytes(self.array()?) != crc32fast::hash(&block) {
            return Err(self.label.corrupt("the checksum of a block is wrong"));
        }
        Ok(Next::Block(block))
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        let read = self.source.read_exact(&mut bytes);
        read.map_err(|error| self.label.unread(error))?;
        Ok(bytes)
    }
}

enum Next {
    Block(Vec<u8>),
    /// The end of the records, with their number.
    End(u64),
}

/// Writes `head` as a block of JSON.
pub(crate) fn write_head(out: &mut impl Write, head: &impl serde::Serialize) -> io::Result<()> {
    write_block(out, &serde_json::to_vec(head)?)
}

/// Writes a state's position in the log as a head.
pub(crate) fn write_position(out: &mut impl Write, position: &Position) -> io::Result<()> {
    write_head(out, &(&position.applied, &position.membership))
}

/// Writes the records of the RocksDB snapshot `moment` that lie in the range `keys`, and returns
/// their number. The caller must finish with [`write_end`].
pub(crate) fn write_records(
    out: &mut impl Write,
    db: &DB,
    moment: &Snapshot<'_>,
    keys: impl IterateBounds,
) -> io::Result<u64> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(keys);
    options.fill_cache(false);
    let mut records = moment.raw_iterator_opt(options);
    records.seek_to_first();
    let (mut block, mut count) = (Vec::with_capacity(BLOCK_BYTES), 0u64);
    while let Some((key, value)) = records.item() {
        append_prefixed(&mut block, key)?;
        append_prefixed(&mut block, value)?;
        count += 1;
        if block.len() >= BLOCK_BYTES {
            write_block(out, &block)?;
            block.clear();
        }
        records.next();
    }
    let read = records.status();
    read.map_err(database::io_error(db.path()))?;
    if !block.is_empty() {
        write_block(out, &block)?;
    }
    Ok(count)
}

/// Writes the end marker with the `count` of records, after [`write_records`].
pub(crate) fn write_end(out: &mut impl Write, count: u64) -> io::Result<()> {
    let count = count.to_be_bytes();
    out.write_all(&0u32.to_be_bytes())?;
    out.write_all(&count)?;
    out.write_all(&crc32fast::hash(&count).to_be_bytes())
}

fn write_block(out: &mut impl Write, block: &[u8]) -> io::Result<()> {
    out.write_all(&length(block)?)?;
    out.write_all(block)?;
    out.write_all(&crc32fast::hash(block).to_be_bytes())
}

fn append_prefixed(block: &mut Vec<u8>, bytes: &[u8]) -> io::Result<()> {
    block.extend_from_slice(&length(bytes)?);
    block.extend_from_slice(bytes);
    Ok(())
}

fn length(bytes: &[u8]) -> io::Result<[u8; 4]> {
    match u32::try_from(bytes.len()) {
        Ok(len) if len <= BLOCK_MAX => Ok(len.to_be_bytes()),
        _ => Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!(
                "a record of {} bytes: a snapshot holds at most {BLOCK_MAX}",
                bytes.len()
            ),
        )),
    }
}

fn prefixed<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, behind) = rest.split_first_chunk::<4>()?;
    let (bytes, behind) = behind.split_at_checked(u32::from_be_bytes(*len) as usize)?;
    *rest = behind;
    Some(bytes)
}
