//! What a scan finds out about a message.

use std::sync::Arc;

use bytes::Bytes;

use crate::wire::{
    encoding::Keys,
    plan::{Learned, LearnedSize},
};

/// What a scan says of a valid message.
#[derive(Clone, Debug)]
pub enum Scan {
    /// It may share a batch with others of its partition.
    Merge(Piece),
    /// It must be sent by itself: as it came or, if it has the single form, lifted by
    /// [`Plan::lifted`](crate::wire::Plan::lifted).
    Alone(Reason, Form),
}

/// Why a valid message is not merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// It has no entries. Whether that is allowed is for the upstream to judge.
    Empty,
    /// It has a proto2 string that is not UTF-8, which some upstreams take.
    NotUtf8,
    /// It has a field that the descriptors do not know, or a value that its proto2 enumeration
    /// does not have.
    UnknownField,
    /// It has a proto2 group.
    Group,
    /// It has more top-level fields beside its entries, or more bytes of them, than a partition
    /// may consist of.
    ManyFields,
    /// It has two members of one oneof outside its entries. The later one counts, and a
    /// partition does not say which that is. Or it has both the single form and the list.
    Oneof,
    /// A condition of the policy holds.
    Condition,
    /// Two of its entries have the same key, and a batch may have each key only once.
    DuplicateKey,
    /// Its entries differ in a field that must be equal in a batch.
    MixedDiscriminator,
}

impl Reason {
    /// The reason as a metric label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::NotUtf8 => "not_utf8",
            Self::UnknownField => "unknown_field",
            Self::Group => "group",
            Self::ManyFields => "many_fields",
            Self::Oneof => "oneof",
            Self::Condition => "unbatchable_if",
            Self::DuplicateKey => "duplicate_key",
            Self::MixedDiscriminator => "mixed_discriminator",
        }
    }
}

/// The form in which a message holds its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Any number of entries in the batched field.
    Batch,
    /// One entry, whose fields are at the top level of the message.
    Single,
    /// One entry, which is the message as a whole.
    Whole,
    /// One entry, made of some of the message's fields. Unlike `Single`, it is lifted only in a batch.
    Fields,
    /// One entry of another method, which is the value of one of the message's fields.
    Value,
    /// Any number of entries in a list that lies in another message.
    Nested,
}

/// A scanned message that may be merged; only [`Plan::scan`](crate::wire::Plan::scan) makes one.
#[derive(Clone, Debug)]
pub struct Piece {
    pub(crate) message: Bytes,
    pub(crate) partition: Bytes,
    /// Where in the partition the fields begin that are written to a batch.
    pub(crate) shared_at: u32,
    pub(crate) merged_len: usize,
    /// Length of the entry that is made of the message's fields; 0 for the other forms.
    pub(crate) lifted_len: u32,
    pub(crate) entries: u32,
    pub(crate) form: Form,
    pub(crate) keys: Keys,
    /// The hashes that must not occur twice in a batch, if they are not just `keys`.
    pub(crate) apart: Option<Box<Keys>>,
    pub(crate) learned: Arc<Learned>,
}

// Every call moves its piece many times, and a larger one would be moved by calls of memcpy.
const _: () = assert!(size_of::<Piece>() <= 128);

impl Piece {
    /// The message as it came.
    #[must_use]
    pub fn message(&self) -> &Bytes {
        &self.message
    }

    /// The values of the plan's discriminators, then the top-level fields other than entries,
    /// in the order of their numbers. Whether a field is present counts too. Only pieces whose
    /// partitions are equal may be merged.
    #[must_use]
    pub fn partition(&self) -> &Bytes {
        &self.partition
    }

    /// How many bytes this piece adds to a merged message. The bytes of the partition come on
    /// top, once for all pieces.
    #[must_use]
    pub fn merged_len(&self) -> usize {
        self.merged_len
    }

    /// The top-level fields other than entries, which are written once for all pieces.
    pub(crate) fn shared(&self) -> &[u8] {
        &self.partition[self.shared_at as usize..]
    }

    /// The hashes of its entries' keys, in order (see [`key_hash`](crate::wire::key_hash)). Empty if
    /// the plan notes none.
    #[must_use]
    pub fn key_hashes(&self) -> &[u64] {
        self.keys.as_slice()
    }

    /// The hashes of the keys that no other entry of its batch may have, if its parts are found
    /// by key.
    #[doc(hidden)]
    #[must_use]
    pub fn match_keys(&self) -> Option<&[u64]> {
        self.apart.as_deref().map(Keys::as_slice)
    }

    /// What is known of the size that its method's batches may have.
    #[doc(hidden)]
    #[must_use]
    pub fn learned_size(&self) -> Option<&LearnedSize> {
        self.learned.size.as_ref()
    }

    /// What replies have shown of its method.
    #[doc(hidden)]
    #[must_use]
    pub fn learned(&self) -> &Arc<Learned> {
        &self.learned
    }

    /// How many entries it holds; at least one.
    #[must_use]
    pub fn entries(&self) -> u32 {
        self.entries
    }

    /// The form in which it came.
    #[must_use]
    pub fn form(&self) -> Form {
        self.form
    }
}
