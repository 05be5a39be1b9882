//! Splits a reply whose rows lie in columns or tensors, by the number of rows that each caller
//! sent. `split.rs` uses this for a plan with a [`Table`].

use bytes::Bytes;

use super::{
    doubt::Doubt,
    split::{Divided, Failure},
};
use crate::{
    encoding::{key_hash, records},
    plan::{
        ErrorRule, Plan,
        table::{Layout, Role, Table},
    },
    request::{
        Piece,
        rows::{Node, read, rows_of, write},
    },
};

impl Plan {
    /// Returns a hash of the shapes that one row has in the tensors of `reply`. Returns `None`
    /// unless the reply has exactly `rows` rows.
    pub fn row_shapes(&self, reply: &[u8], rows: u32) -> Option<u64> {
        let (_, tree) = read::tree(
            &self.shape.table.as_ref()?.reply,
            reply,
            Some(rows as usize),
        )?;
        Some(shapes(&tree))
    }
}

/// Hashes the shapes in `tree`. The hashes are summed, because servers list their outputs in any
/// order.
fn shapes(tree: &[Node<'_>]) -> u64 {
    let hashes = tree.iter().map(|node| match node {
        Node::Shape(_, sizes) => {
            let sizes: Vec<u8> = sizes.iter().flat_map(|it| it.to_le_bytes()).collect();
            key_hash([&sizes[..]])
        }
        Node::Message(_, within) => shapes(within),
        _ => 0,
    });
    hashes.fold(0, u64::wrapping_add)
}

impl Table {
    /// Gives each of `pieces` its own rows of `reply`.
    ///
    /// `error` is the rule of the batch-wide error that the reply reports, if any. Such a reply may
    /// lack rows, and all callers then get just the error's field. Any other mismatch of rows sets
    /// `doubt`, and fails every call.
    pub(super) fn split(
        &self,
        reply: &Bytes,
        pieces: &[&Piece],
        error: Option<&ErrorRule>,
        doubt: &mut Option<Doubt>,
    ) -> Divided {
        let rows = rows_of(pieces);
        let Some((_, tree)) = read::tree(&self.reply, reply, Some(rows)) else {
            // Do not copy an error that is nested in a field with rows: that field may hold the
            // rows of all callers.
            let is_among_rows = |rule: &ErrorRule| {
                rule.numbers.len() > 1 && self.reply.iter().any(|(own, _)| *own == rule.numbers[0])
            };
            let error = error.filter(|rule| !is_among_rows(rule));
            if let Some(step) = error.and_then(|rule| rule.status.field()) {
                let own = records(reply).flatten().filter(|r| r.number == step);
                let own: Vec<_> = own.map(|r| &reply[r.start..r.end]).collect();
                return Divided::Same(own.concat().into());
            }
            *doubt = Some(Doubt::Rows);
            let why = format!(
                "the upstream's reply does not have one result for each of the batch's {rows} \
                 rows; the call may have taken effect"
            );
            return Divided::Each(vec![Err(Failure::Unmatched(why)); pieces.len()]);
        };
        let call_id = |layout: &Layout| {
            let mut fields = layout.iter();
            fields.find_map(|(number, role)| (*role == Role::CallId).then_some(*number))
        };
        let ids = call_id(&self.request).zip(call_id(&self.reply));
        let (mut read_up_to, mut first) = (Vec::new(), 0);
        let parts = pieces.iter().map(|piece| {
            let own = first..first + piece.entries as usize;
            first = own.end;
            let mut part = take(&tree, &own, &mut read_up_to, &mut 0);
            let id = ids.and_then(|(from, to)| {
                let fields = records(&piece.message).flatten();
                let id = fields.filter(|record| record.number == from).last()?;
                Some(Node::CallId(to, id.payload(&piece.message)))
            });
            if let Some(id) = id {
                part.retain(|node| !matches!(node, Node::CallId(..)));
                part.push(id);
            }
            let mut out = Vec::new();
            write(&[&part], own.len(), &mut out);
            Ok(out.into())
        });
        Divided::Each(parts.collect())
    }
}

/// Returns a copy of `tree` with only `rows`, which must directly follow the rows taken before.
/// `read_up_to` holds the byte offset of the next row in each column, and `column` is the index of
/// the next column.
fn take<'a>(
    tree: &'a [Node<'a>],
    rows: &std::ops::Range<usize>,
    read_up_to: &mut Vec<usize>,
    column: &mut usize,
) -> Vec<Node<'a>> {
    let own = tree.iter().map(|node| match node {
        Node::Values {
            number,
            element,
            width,
            encoded,
        } => {
            read_up_to.resize(read_up_to.len().max(*column + 1), 0);
            let rest = &encoded[read_up_to[*column]..];
            let end = element.end_of(rest, rows.len() * width);
            let end = end.expect("its values were counted");
            read_up_to[*column] += end;
            *column += 1;
            Node::Values {
                number: *number,
                element: *element,
                width: *width,
                encoded: rest[..end].into(),
            }
        }
        Node::Indexes(number, indexes) => {
            let own = indexes.iter().filter(|row| rows.contains(row));
            Node::Indexes(*number, own.map(|row| row - rows.start).collect())
        }
        Node::Message(number, within) => {
            Node::Message(*number, take(within, rows, read_up_to, column))
        }
        other => other.clone(),
    });
    own.collect()
}
