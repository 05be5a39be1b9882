//! Where requests and replies have their rows, if those lie in parallel columns or in tensors.

/// Where the requests and the replies of a method have their rows.
#[derive(Clone, Debug)]
pub struct Table {
    /// The request's.
    pub request: Layout,
    /// The reply's.
    pub reply: Layout,
}

/// What the fields of a message have to do with rows. A field that is not listed must be equal
/// in all calls of a batch, and is copied to all callers.
pub type Layout = Vec<(u32, Role)>;

/// What one field has to do with rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// The number of rows.
    Count,
    /// A tensor's dimensions, of which the first is the number of rows.
    Shape,
    /// A tensor's element type, by its name in KServe's protocol.
    Datatype,
    /// How many values one row has in the fields beside and below this one.
    Width,
    /// An upper bound of the rows' values. A batch has the largest of its calls'.
    Largest,
    /// One flag for each row. The fields beside and below it have values for the true ones only.
    Valid,
    /// The values of all rows.
    Values {
        /// How they are encoded.
        element: Element,
        /// Whether a row has as many as the width says, and not one.
        is_wide: bool,
    },
    /// The raw contents of the tensors: one field for each of them, in their order.
    Raw,
    /// Positions of rows.
    Indexes,
    /// Names one call. It is not sent with others, and comes back in the reply's field of this role.
    CallId,
    /// The key of a column that is an entry of a map.
    Key,
    /// A map, whose order does not matter.
    Map,
    /// A list that may hold rows and that the policy does not describe.
    Unknown,
    /// A message that leads to fields with roles.
    Message(Layout),
    /// A list of columns or tensors, each of which must hold rows.
    Columns(Layout),
}

/// How the values of a column are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    /// A list of varints.
    Varint,
    /// A list of numbers of this many bytes.
    Fixed(usize),
    /// A list of strings, bytes or messages.
    Record,
    /// One field of bytes, with this many bits for each value.
    Bits(usize),
    /// One field of bytes, in which each value follows its length in four bytes, little-endian.
    Prefixed,
}
