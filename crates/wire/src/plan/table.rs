//! Describes requests and replies whose entries are *rows* in parallel columns or in tensors. The
//! policy loader builds these layouts. `request/rows.rs` merges requests by them, and
//! `reply/rows.rs` splits replies.

/// The layout of the rows in a method's requests and replies.
#[derive(Clone, Debug)]
pub struct Table {
    /// The layout of a request.
    pub request: Layout,
    /// The layout of a reply.
    pub reply: Layout,
}

/// The roles of a message's fields, by field number. An unlisted field of a request must be equal
/// in all calls of a batch. An unlisted field of a reply is copied to all callers.
pub type Layout = Vec<(u32, Role)>;

/// The role of one field in relation to the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// The number of rows.
    Count,
    /// A tensor's dimensions, of which the first is the number of rows.
    Shape,
    /// A tensor's element type, by its name in KServe's protocol.
    Datatype,
    /// The number of values per row, for the fields in the same message and in its nested messages.
    Width,
    /// An upper bound on the rows' values, which may differ between calls. A batch carries the
    /// largest of its calls' bounds.
    Largest,
    /// One flag for each row. The fields in the same message and in its nested messages have values
    /// only for the rows whose flag is true.
    Valid,
    /// The values of all rows.
    Values {
        /// The encoding of the values.
        element: Element,
        /// Whether the number of values per row is given by a `Width` or a `Shape`. Otherwise each
        /// row has one value.
        is_wide: bool,
    },
    /// The raw contents of the tensors: a list with one element for each tensor, in the same order.
    Raw,
    /// A list of row positions. Each caller gets those of its own rows, counted from its first row.
    Indexes,
    /// A call id. It is removed from a shared batch, and returned to its caller in the reply's
    /// field with this role.
    CallId,
    /// The key of a map entry, if the columns are the entries of a map.
    Key,
    /// A map, whose order does not matter.
    Map,
    /// A list that may hold rows, but that the policy does not describe. A message that has it
    /// cannot be merged or split.
    Unknown,
    /// A nested message that contains fields with roles.
    Message(Layout),
    /// A list of columns or tensors, each of which must hold rows.
    Columns(Layout),
}

/// How the values of a column are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    /// A list of varints.
    Varint,
    /// A list of fixed-width numbers, each of this many bytes.
    Fixed(usize),
    /// A list of strings, bytes or messages.
    Record,
    /// A single bytes field, with this many bits for each value.
    Bits(usize),
    /// A single bytes field, in which each value is preceded by its length as a little-endian
    /// `u32`.
    Prefixed,
}
