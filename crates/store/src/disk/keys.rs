//! Builds and parses the keys of the log database and the state databases.
//!
//! The log entries of all groups share one database, so that one sync can make several groups
//! durable. A key is `group|index`, both big-endian, which keeps a group's entries adjacent and in
//! order. A group's [`HardState`], such as its vote, is stored under a group number that is never
//! assigned. Its keys sort after every log entry, so they are never inside a range that is scanned
//! or deleted.
//!
//! In a state database, the first byte of a key names the table. That lets all kinds of records,
//! including future ones, share one column family. There must be only one, so that RocksDB always
//! flushes the records together with the log position that they belong to.

/// The length of every key in the log database, in bytes.
pub const LOG_KEY_LEN: usize = 12;

/// The group number under which the hard states of all groups are kept.
const HARD_STATE_GROUP: u32 = u32::MAX;

/// The values that a group stores in the log database besides its log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HardState {
    /// The last saved vote.
    Vote = 1,
    /// The id of the last purged log entry.
    Purged = 2,
    /// The id of the last log entry that is known to be committed.
    Committed = 3,
}

/// Returns the key of a log entry.
#[must_use]
pub fn entry(group: u32, index: u64) -> [u8; LOG_KEY_LEN] {
    let mut key = [0; LOG_KEY_LEN];
    key[..4].copy_from_slice(&group.to_be_bytes());
    key[4..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Returns the key of one value of a group's hard state.
#[must_use]
pub fn hard_state(group: u32, hard_state: HardState) -> [u8; LOG_KEY_LEN] {
    entry(
        HARD_STATE_GROUP,
        (u64::from(group) << 32) | hard_state as u64,
    )
}

/// Returns the group and the index in a log entry's key, or `None` for any other key.
#[must_use]
pub fn parse_entry(key: &[u8]) -> Option<(u32, u64)> {
    let key: &[u8; LOG_KEY_LEN] = key.try_into().ok()?;
    let (group, index) = key.split_first_chunk::<4>()?;
    let group = u32::from_be_bytes(*group);
    let index = u64::from_be_bytes(index.try_into().ok()?);
    (group != HARD_STATE_GROUP).then_some((group, index))
}

/// The table of sessions in a state database. Key: `s`, client id.
pub const SESSIONS: u8 = b's';

/// The table of subscriptions. Key: `t`, length-prefixed client id, path.
pub const SUBSCRIPTIONS: u8 = b't';

/// The table of consumer offsets. Key: `u`, then tenant, group, shard and topic, each
/// length-prefixed, then the partition. The offsets of one consumer group are adjacent.
pub const OFFSETS: u8 = b'u';

/// The key-value table. Key: `v`, then the client's key. It has no length prefix, so keys with a
/// common prefix are adjacent.
pub const VALUES: u8 = b'v';

/// The key of the write sessions' horizon (see `state/write_sessions.rs`), and the prefix of their
/// keys.
///
/// It is also the first key after the tables of records. Keys from here on are the state machine's
/// own bookkeeping, which snapshots include and backups do not.
pub(crate) const HORIZON: &[u8] = b"w";

/// The key of the log index of the last command that was applied in several write batches. It is
/// written with the first of them.
pub(crate) const IN_PIECES: &[u8] = b"x";

/// Returns the key of a write session.
pub(crate) fn write_session(session: u128) -> [u8; 17] {
    let mut key = [HORIZON[0]; 17];
    key[1..].copy_from_slice(&session.to_be_bytes());
    key
}

/// The key of the last log id that a state machine has applied.
pub const APPLIED: &[u8] = b"\0applied";

/// The key of the last membership that a state machine has applied.
pub const MEMBERSHIP: &[u8] = b"\0membership";

/// Appends a session's key.
pub fn session(key: &mut Vec<u8>, client_id: &[u8]) {
    key.push(SESSIONS);
    key.extend_from_slice(client_id);
}

/// Appends a subscription's key.
pub fn subscription(key: &mut Vec<u8>, client_id: &[u8], path: &[u8]) {
    key.push(SUBSCRIPTIONS);
    part(key, client_id);
    key.extend_from_slice(path);
}

/// One shard of one consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its topic, if the name alone does not identify the shard.
    pub topic: &'a [u8],
    /// The topic's partition.
    pub partition: u32,
}

/// Appends the key of an offset.
pub fn offset(key: &mut Vec<u8>, tenant: &[u8], group: &[u8], shard: Shard<'_>) {
    offsets_of(key, tenant, group);
    part(key, shard.name);
    part(key, shard.topic);
    key.extend_from_slice(&shard.partition.to_be_bytes());
}

/// Appends the common prefix of the keys of one consumer group's offsets.
pub fn offsets_of(key: &mut Vec<u8>, tenant: &[u8], group: &[u8]) {
    key.push(OFFSETS);
    part(key, tenant);
    part(key, group);
}

/// Returns the shard in an offset's key, or `None` for any other key.
#[must_use]
pub fn parse_offset(key: &[u8]) -> Option<Shard<'_>> {
    let mut rest = key.strip_prefix(&[OFFSETS])?;
    let _tenant = take_part(&mut rest)?;
    let _group = take_part(&mut rest)?;
    let name = take_part(&mut rest)?;
    let topic = take_part(&mut rest)?;
    let partition = u32::from_be_bytes(rest.try_into().ok()?);
    Some(Shard {
        name,
        topic,
        partition,
    })
}

/// Appends a value's key, or a prefix of such keys.
pub fn value(key: &mut Vec<u8>, name: &[u8]) {
    key.push(VALUES);
    key.extend_from_slice(name);
}

/// Appends `part` with a length prefix, so that different lists of parts never give the same key.
fn part(key: &mut Vec<u8>, part: &[u8]) {
    // A part comes from a gRPC message, which is shorter than 4 GiB.
    key.extend_from_slice(&(part.len() as u32).to_be_bytes());
    key.extend_from_slice(part);
}

fn take_part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, behind) = rest.split_first_chunk::<4>()?;
    let (part, behind) = behind.split_at_checked(u32::from_be_bytes(*len) as usize)?;
    *rest = behind;
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The largest group number that may hold a log.
    const GROUP_MAX: u32 = HARD_STATE_GROUP - 1;

    #[test]
    fn keys_of_one_group_lie_together_and_in_order() {
        let keys = [
            entry(0, 0),
            entry(0, 1),
            entry(0, 256),
            entry(0, u64::MAX),
            entry(1, 0),
            entry(GROUP_MAX, u64::MAX),
        ];
        assert!(keys.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn no_fact_lies_inside_any_group() {
        for group in [0, 1, GROUP_MAX] {
            for kind in [HardState::Vote, HardState::Purged, HardState::Committed] {
                assert!(hard_state(group, kind) > entry(GROUP_MAX, u64::MAX));
                assert_eq!(parse_entry(&hard_state(group, kind)), None);
            }
        }
        assert_ne!(
            hard_state(0, HardState::Vote),
            hard_state(1, HardState::Vote)
        );
        assert_ne!(
            hard_state(0, HardState::Vote),
            hard_state(0, HardState::Purged)
        );
    }

    #[test]
    fn a_key_parses_back_into_what_it_was_made_of() {
        assert_eq!(parse_entry(&entry(7, 42)), Some((7, 42)));
        assert_eq!(parse_entry(b"short"), None);
        let shard = Shard {
            name: b"shard",
            topic: b"",
            partition: 7,
        };
        let mut key = Vec::new();
        offset(&mut key, b"tenant", b"group", shard);
        assert_eq!(parse_offset(&key), Some(shard));
        for len in 0..key.len() {
            assert_eq!(parse_offset(&key[..len]), None, "cut at {len}");
        }
    }

    #[test]
    fn a_new_version_finds_what_older_ones_wrote() {
        assert_eq!(entry(1, 2), *b"\0\0\0\x01\0\0\0\0\0\0\0\x02");
        let kinds = [HardState::Vote, HardState::Purged, HardState::Committed];
        for (number, kind) in (1..).zip(kinds) {
            let key = [255, 255, 255, 255, 0, 0, 0, 1, 0, 0, 0, number];
            assert_eq!(hard_state(1, kind), key, "{kind:?}");
        }
        let shard = Shard {
            name: b"s",
            topic: b"",
            partition: 7,
        };
        let mut keys = Vec::new();
        session(&mut keys, b"c");
        subscription(&mut keys, b"c", b"p");
        offset(&mut keys, b"t", b"g", shard);
        value(&mut keys, b"k");
        let written = b"sct\0\0\0\x01cpu\0\0\0\x01t\0\0\0\x01g\0\0\0\x01s\0\0\0\0\0\0\0\x07vk";
        assert_eq!(keys, written);
        assert_eq!(APPLIED, b"\0applied");
        assert_eq!(MEMBERSHIP, b"\0membership");
    }

    #[test]
    fn names_that_run_together_make_different_keys() {
        let written = |write: &dyn Fn(&mut Vec<u8>)| {
            let mut key = Vec::new();
            write(&mut key);
            key
        };
        let shard = |name, topic| Shard {
            name,
            topic,
            partition: 0,
        };
        let keys = [
            written(&|key| subscription(key, b"ab", b"c")),
            written(&|key| subscription(key, b"a", b"bc")),
            written(&|key| offset(key, b"t", b"gs", shard(b"", b""))),
            written(&|key| offset(key, b"t", b"g", shard(b"s", b""))),
            written(&|key| offset(key, b"t", b"g", shard(b"", b"s"))),
            written(&|key| offset(key, b"tg", b"", shard(b"s", b""))),
        ];
        let distinct: std::collections::HashSet<_> = keys.iter().collect();
        assert_eq!(distinct.len(), keys.len());
    }

    #[test]
    fn no_table_lies_before_the_first_or_among_what_is_not_a_record() {
        let tables = [SESSIONS, SUBSCRIPTIONS, OFFSETS, VALUES];
        assert!(tables.is_sorted_by(|a, b| a < b));
        assert!(APPLIED < &tables[..1] && MEMBERSHIP < &tables[..1]);
    }
}
