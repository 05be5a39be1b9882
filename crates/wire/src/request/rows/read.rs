//! Reads a request or reply with rows into a tree of [`Node`]s, and checks that all its sizes
//! agree. Both merging and splitting rows start from that tree.

use std::borrow::Cow;

use super::{Node, Reason};
use crate::{
    encoding::{Record, WireType, records, varint},
    plan::table::{Element, Layout, Role},
};

/// Returns the number of rows and the tree of `message`. Returns `None` if it has no rows, or if
/// its sizes disagree with each other or with the expected number of `rows`.
pub(crate) fn tree<'a>(
    layout: &Layout,
    message: &'a [u8],
    rows: Option<usize>,
) -> Option<(usize, Vec<Node<'a>>)> {
    bounded_tree(layout, message, rows, usize::MAX).ok()
}

/// Reads `message` like `tree`, but gives up once it reaches `max_parts` fields and dimensions.
/// Those take far more memory in the tree than on the wire. A list of values counts as one field.
pub(super) fn bounded_tree<'a>(
    layout: &Layout,
    message: &'a [u8],
    rows: Option<usize>,
    max_parts: usize,
) -> Result<(usize, Vec<Node<'a>>), Reason> {
    let mut reader = Reader {
        parts_left: max_parts,
        rows,
        counts_values: !has_count(layout),
        filled: 0,
        unfilled: Vec::new(),
    };
    let read = reader.message(layout, message, Scope::default());
    let read = read.and_then(|(mut tree, _)| {
        reader.raw(layout, message, &mut tree)?;
        Some((reader.rows.filter(|rows| *rows > 0)?, tree))
    });
    read.ok_or(match reader.parts_left {
        0 => Reason::ManyFields,
        _ => Reason::MixedDiscriminator,
    })
}

fn has_count(layout: &Layout) -> bool {
    layout.iter().any(|(_, role)| match role {
        Role::Message(within) | Role::Columns(within) => has_count(within),
        _ => matches!(role, Role::Count | Role::Shape),
    })
}

/// The properties of a column that the fields around it declare.
#[derive(Clone, Copy, Default)]
struct Scope {
    width: Option<usize>,
    /// The number of rows that have values, if validity flags say so.
    valid: Option<usize>,
    /// How raw contents are encoded.
    raw: Option<Element>,
}

struct Reader {
    parts_left: usize,
    rows: Option<usize>,
    /// Whether the number of rows must be derived from the first column, because no field states
    /// it.
    counts_values: bool,
    /// The number of value fields read so far.
    filled: usize,
    /// The tensors that have no values of their own, and so need raw contents.
    unfilled: Vec<Scope>,
}

impl Reader {
    /// Takes `parts` from the budget of fields and dimensions. Returns `None` once it is used up.
    fn spend(&mut self, parts: usize) -> Option<()> {
        self.parts_left = self.parts_left.saturating_sub(parts);
        (self.parts_left > 0).then_some(())
    }

    /// Returns the records of `message`. A list of values is represented by its first record only.
    fn fields(&mut self, layout: &Layout, message: &[u8]) -> Option<Vec<Record>> {
        let (mut fields, mut lists) = (Vec::new(), Vec::new());
        for record in records(message) {
            let record = record.ok()?;
            if lists.contains(&record.number) {
                continue;
            }
            let role = layout.iter().find(|(own, _)| *own == record.number);
            if let Some((_, Role::Shape | Role::Valid | Role::Indexes | Role::Values { .. })) = role
            {
                lists.push(record.number);
            }
            self.spend(1)?;
            fields.push(record);
        }
        Some(fields)
    }

    fn message<'a>(
        &mut self,
        layout: &Layout,
        message: &'a [u8],
        scope: Scope,
    ) -> Option<(Vec<Node<'a>>, Scope)> {
        let mut fields = self.fields(layout, message)?;
        let is_map = |(_, role): &&(u32, Role)| matches!(role, Role::Columns(it) if it.contains(&(1, Role::Key)));
        for (number, _) in layout.iter().filter(is_map) {
            // Sort a map of columns by key, because clients write maps in any order.
            fields.sort_by_key(|it| {
                (it.number == *number).then(|| super::map_key(&message[it.start..it.end]))
            });
        }
        let scope = self.scope(layout, message, &fields, scope)?;
        let (mut tree, mut seen) = (Vec::with_capacity(fields.len()), Vec::new());
        for record in &fields {
            let (number, whole) = (record.number, &message[record.start..record.end]);
            let role = layout.iter().find(|(own, _)| *own == number);
            let Some((_, role)) = role else {
                tree.push(Node::Same(whole));
                continue;
            };
            let is_again = seen.contains(&number);
            if !is_again {
                seen.push(number);
            }
            let is_len = record.wire == WireType::Len;
            let list = |element| list(message, number, element);
            tree.push(match role {
                Role::Raw => continue,
                Role::Map => Node::MapEntry(whole),
                Role::Columns(layout) if is_len => {
                    Node::Message(number, self.column(layout, record.payload(message), scope)?)
                }
                _ if is_again => return None,
                Role::Width | Role::Datatype | Role::Key => Node::Same(whole),
                Role::Count if record.varint(message) == 0 => Node::Same(whole),
                Role::Count => Node::Count(number),
                Role::Largest => {
                    Node::Largest(number, u32::try_from(record.varint(message)).ok()? as usize)
                }
                Role::CallId if is_len => Node::CallId(number, record.payload(message)),
                Role::Shape => Node::Shape(number, numbers(&list(Element::Varint)?)?.split_off(1)),
                Role::Indexes => {
                    let (indexes, rows) = (numbers(&list(Element::Varint)?)?, self.rows?);
                    let are_rows = indexes.iter().all(|index| *index < rows);
                    are_rows.then_some(Node::Indexes(number, indexes))?
                }
                Role::Valid => {
                    let flags = list(Element::Varint)?;
                    values(number, Element::Varint, flags, self.rows?, 1)?
                }
                Role::Values { element, is_wide } => {
                    self.filled += 1;
                    let width = if *is_wide { scope.width? } else { 1 };
                    let encoded = list(*element)?;
                    if self.counts_values && self.rows.is_none() {
                        self.rows = element.count(&encoded)?.checked_div(width);
                    }
                    values(number, *element, encoded, scope.valid.or(self.rows)?, width)?
                }
                Role::Message(layout) if is_len => Node::Message(
                    number,
                    self.message(layout, record.payload(message), scope)?.0,
                ),
                Role::Unknown | Role::CallId | Role::Message(_) | Role::Columns(_) => return None,
            });
        }
        // If all rows of a column are null, its list is empty and so is absent on the wire.
        if let ([(number, Role::Values { element, is_wide })], true, Some(0)) =
            (&layout[..], tree.is_empty(), scope.valid)
        {
            let width = if *is_wide { scope.width? } else { 1 };
            tree.push(values(*number, *element, Cow::Borrowed(&[]), 0, width)?);
        }
        Some((tree, scope))
    }

    /// Reads one column or tensor. Unless all its rows are null, it must have values, either of its
    /// own or in the raw contents.
    fn column<'a>(
        &mut self,
        layout: &Layout,
        column: &'a [u8],
        scope: Scope,
    ) -> Option<Vec<Node<'a>>> {
        let before = self.filled;
        let (tree, scope) = self.message(layout, column, scope)?;
        match self.filled - before {
            0 if scope.valid == Some(0) => {}
            0 => self.unfilled.push(scope),
            1 => {}
            // Several parallel lists in one column, such as values and their statuses.
            lists
                if lists
                    == tree
                        .iter()
                        .filter(|it| matches!(it, Node::Values { .. }))
                        .count()
                    && scope.valid.is_none() => {}
            _ => return None,
        }
        Some(tree)
    }

    /// Returns `scope`, updated from the fields of `message` that declare the sizes and types of
    /// the other fields.
    fn scope(
        &mut self,
        layout: &Layout,
        message: &[u8],
        fields: &[Record],
        mut scope: Scope,
    ) -> Option<Scope> {
        for (number, role) in layout {
            let Some(record) = fields.iter().rfind(|record| record.number == *number) else {
                continue;
            };
            let size = || match record.wire {
                WireType::Varint => usize::try_from(record.varint(message)).ok(),
                _ => None,
            };
            let list = || list(message, *number, Element::Varint);
            match role {
                Role::Count if size()? > 0 => self.agree(size()?)?,
                Role::Width => scope.width = Some(size()?),
                Role::Datatype => scope.raw = raw_element(record.payload(message)),
                Role::Valid => {
                    // A column may have validity flags at two levels, of which a server reads only
                    // one. Both must give the same count.
                    let valid = varints(&list()?)
                        .try_fold(0, |valid, flag| Some(valid + usize::from(flag? != 0)))?;
                    (*scope.valid.get_or_insert(valid) == valid).then_some(())?;
                }
                Role::Shape => {
                    let shape = list()?;
                    self.spend(Element::Varint.count(&shape)?)?;
                    let shape = numbers(&shape)?;
                    let (rows, rest) = shape.split_first()?;
                    self.agree(*rows)?;
                    let width = rest
                        .iter()
                        .try_fold(1_usize, |n, size| n.checked_mul(*size));
                    scope.width = Some(width?);
                }
                _ => {}
            }
        }
        Some(scope)
    }

    /// Records the number of `rows`. Returns `None` if it contradicts an earlier number.
    fn agree(&mut self, rows: usize) -> Option<()> {
        (*self.rows.get_or_insert(rows) == rows).then_some(())
    }

    /// Adds the raw contents to `tree`. They must supply the values of either all tensors or none.
    fn raw<'a>(&self, layout: &Layout, message: &'a [u8], tree: &mut Vec<Node<'a>>) -> Option<()> {
        let is_raw = |record: &Record| layout.contains(&(record.number, Role::Raw));
        let raw: Vec<_> = records(message).flatten().filter(is_raw).collect();
        if raw.len() != self.unfilled.len() || !raw.is_empty() && self.filled > 0 {
            return None;
        }
        for (record, tensor) in raw.iter().zip(&self.unfilled) {
            let contents = (record.wire == WireType::Len).then(|| record.payload(message).into());
            let (element, width) = (tensor.raw?, tensor.width?);
            tree.push(values(
                record.number,
                element,
                contents?,
                self.rows?,
                width,
            )?);
        }
        Some(())
    }
}

/// Returns a node of values, or `None` unless `encoded` has exactly `width` values for each of
/// `rows`.
fn values(
    number: u32,
    element: Element,
    encoded: Cow<'_, [u8]>,
    rows: usize,
    width: usize,
) -> Option<Node<'_>> {
    let is_whole_bytes = match element {
        Element::Bits(bits) => width.checked_mul(bits)?.is_multiple_of(8),
        _ => true,
    };
    let end = element.end_of(&encoded, rows.checked_mul(width)?)?;
    (width > 0 && is_whole_bytes && end == encoded.len()).then_some(Node::Values {
        number,
        element,
        width,
        encoded,
    })
}

/// Returns the concatenated values of the field `number`, with numbers in packed form. Returns
/// `None` if the field is absent or wrongly encoded.
fn list<'a>(message: &'a [u8], number: u32, element: Element) -> Option<Cow<'a, [u8]>> {
    let mut all: Option<Cow<'a, [u8]>> = None;
    for record in records(message)
        .flatten()
        .filter(|record| record.number == number)
    {
        let more = match (element, record.wire) {
            (Element::Record, WireType::Len) => &message[record.start..record.end],
            // A second record of a `bytes` field would replace the first, not extend it.
            (Element::Bits(_) | Element::Prefixed, _) if all.is_some() => return None,
            (_, WireType::Len)
            | (Element::Varint, WireType::Varint)
            | (Element::Fixed(4), WireType::Fixed32)
            | (Element::Fixed(8), WireType::Fixed64) => record.payload(message),
            _ => return None,
        };
        match &mut all {
            None => all = Some(more.into()),
            Some(all) => all.to_mut().extend_from_slice(more),
        }
    }
    all
}

fn numbers(packed: &[u8]) -> Option<Vec<usize>> {
    varints(packed).collect()
}

/// Returns the numbers in `packed`, with `None` for a malformed one.
fn varints(packed: &[u8]) -> impl Iterator<Item = Option<usize>> {
    let number = |element| usize::try_from(varint(element, 0, 0).ok()?.0).ok();
    packed.split_inclusive(|byte| *byte < 0x80).map(number)
}

/// Returns the encoding of raw contents of `datatype`, as KServe's "Tensor Data Types" defines it.
fn raw_element(datatype: &[u8]) -> Option<Element> {
    Some(match datatype {
        b"BOOL" | b"UINT8" | b"INT8" => Element::Bits(8),
        b"UINT16" | b"INT16" | b"FP16" | b"BF16" => Element::Bits(16),
        b"UINT32" | b"INT32" | b"FP32" => Element::Bits(32),
        b"UINT64" | b"INT64" | b"FP64" => Element::Bits(64),
        b"BYTES" => Element::Prefixed,
        _ => return None,
    })
}
