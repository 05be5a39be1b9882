//! Detects entries that ferry's own store would reject: those with an empty required field, or with
//! a name that is too long. A node fails the whole request for one such entry, so `services` warns
//! about the first kind and sends the second unbatched.

use ferry_base::command::{Kind, NAME_MAX};
use ferry_wire::{Plan, Require, WireType, records};

use crate::sections::{Line, Method, Warning};

/// Returns the kind of store write that `method` batches. Returns `None` for any other method, and
/// for a rule that calls another method or batches another field.
fn write_of(method: &Method) -> Option<Kind> {
    let write = Kind::of_selector(method.target.strip_prefix('/')?)?;
    let is_its_list = method.plan.batched_field() == write.batched_field();
    (method.path == method.target && is_its_list).then_some(write)
}

/// Returns the numbers of the entry fields that the store requires to be non-empty.
const fn required(write: Kind) -> &'static [u32] {
    match write {
        Kind::CreateSession => &[1, 2],
        Kind::SetSubscribe => &[1, 2, 3],
        _ => write.names(),
    }
}

/// Returns a warning if, under `method`, one entry with an empty field would fail its whole batch
/// at a remote node. That happens if the rule neither requires those fields nor bisects on
/// INVALID_ARGUMENT.
pub(super) fn shared_error(method: &Method) -> Option<Warning> {
    let required = required(write_of(method)?);
    let fields = method.plan.entry_fields();
    let fields = Vec::from_iter(fields.filter(|field| required.contains(&field.number)));
    let is_checked = fields.iter().all(|field| field.require == Require::Filled);
    let bisects = method
        .on_error
        .bisect
        .contains(&tonic::Code::InvalidArgument);
    if is_checked || bisects {
        return None;
    }
    let names = Vec::from_iter(fields.iter().map(|field| &*field.name));
    let risk = format!(
        "if one call has an empty {}, all calls of that batch fail",
        names.join(" or ")
    );
    let line = Line::add("require", format!("[{}]", names.join(", ")));
    Some(Warning::with_line(risk, "add", line).of_rule(&method.path))
}

/// The location of the record names in the requests of one store write. The store accepts names of
/// at most `NAME_MAX` bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Names {
    write: Kind,
    /// The field numbers of the names in the single form. No write has more than two names.
    lifted: [Option<u32>; 2],
}

impl Names {
    /// Returns the location of the names, if `method` is a write of the store and its rule does not
    /// limit every name to `NAME_MAX` bytes or fewer.
    pub(super) fn unbounded(method: &Method) -> Option<Self> {
        let write = write_of(method)?;
        let plan: &Plan = &method.plan;
        let is_bounded = plan
            .entry_fields()
            .filter(|field| is_name(write, field.number))
            .all(|field| field.max_len.is_some_and(|bound| bound <= NAME_MAX));
        let lifted = plan.lift().into_iter().flat_map(|lift| &lift.fields);
        let mut lifted = lifted
            .filter(|field| is_name(write, field.to))
            .map(|field| field.from);
        (!is_bounded).then(|| Self {
            write,
            lifted: [lifted.next(), lifted.next()],
        })
    }

    pub(super) const fn write(self) -> Kind {
        self.write
    }

    pub(super) fn are_too_long(self, request: &[u8]) -> bool {
        request.len() > NAME_MAX
            && long_fields(request).any(|(number, value)| {
                if number == self.write.batched_field() {
                    long_fields(value).any(|(number, _)| is_name(self.write, number))
                } else {
                    self.lifted.contains(&Some(number))
                }
            })
    }
}

fn is_name(write: Kind, number: u32) -> bool {
    write.names().contains(&number) || write.group_key().contains(&number)
}

/// Returns the number and value of each field of `message` that is longer than `NAME_MAX`.
fn long_fields(message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    records(message)
        .map_while(Result::ok)
        .filter(|record| record.wire == WireType::Len)
        .map(move |record| (record.number, record.payload(message)))
        .filter(|(_, value)| value.len() > NAME_MAX)
}
