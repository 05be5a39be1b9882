//! Reads protobuf fields as slices of their message, without decoding the message into a struct.
//! The `change` and `expansion` modules parse commands with these functions.

use ferry_wire::{Record, WireType, records};

use super::CommandError;

/// One field of `message`.
pub(super) struct Field<'a> {
    message: &'a [u8],
    record: Record,
}

impl<'a> Field<'a> {
    pub(super) const fn number(&self) -> u32 {
        self.record.number
    }

    pub(super) fn bytes(&self) -> Result<&'a [u8], CommandError> {
        match self.record.wire {
            WireType::Len => Ok(self.record.payload(self.message)),
            _ => Err(CommandError::Malformed),
        }
    }

    pub(super) fn varint(&self) -> Result<u64, CommandError> {
        match self.record.wire {
            WireType::Varint => Ok(self.record.varint(self.message)),
            _ => Err(CommandError::Malformed),
        }
    }
}

/// Returns the fields of `message`, in order. A protobuf group is an error, since proto3 never
/// writes one.
pub(super) fn fields(message: &[u8]) -> impl Iterator<Item = Result<Field<'_>, CommandError>> {
    records(message).map(move |record| match record {
        Ok(record) if record.wire != WireType::Group => Ok(Field { message, record }),
        _ => Err(CommandError::Malformed),
    })
}

/// Returns the value of each length-delimited field in `numbers`, or an empty slice if the field is
/// absent. If a field occurs more than once, its last value wins, as in proto3.
pub(super) fn last_of<const N: usize>(
    message: &[u8],
    numbers: [u32; N],
) -> Result<[&[u8]; N], CommandError> {
    let mut values: [&[u8]; N] = [&[]; N];
    for field in fields(message) {
        let field = field?;
        if let Some(place) = numbers.iter().position(|wanted| *wanted == field.number()) {
            values[place] = field.bytes()?;
        }
    }
    Ok(values)
}

/// Calls `visit` with each value of the length-delimited field `number` of `message`, in order.
pub(super) fn each<'a>(
    message: &'a [u8],
    number: u32,
    mut visit: impl FnMut(&'a [u8]) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    for field in fields(message) {
        let field = field?;
        if field.number() == number {
            visit(field.bytes()?)?;
        }
    }
    Ok(())
}
