//! A message type as a scan uses it: fields are found by number, what must be present is a set
//! of bits, and each field says what to note of its values.

use super::{
    error::PlanError,
    shape::{Field, Message, Require},
};
use crate::wire::encoding::Kind;

/// What a scan notes of a field's values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    /// A request that has this field goes alone.
    pub(crate) alone: bool,
    /// A request in which this field is empty goes alone.
    pub(crate) expected: bool,
    /// The slot in which the value's place is remembered, plus one; 0 if it is not remembered.
    pub(crate) slot: u8,
}

/// A field, and what a scan does with it.
#[derive(Debug)]
pub(crate) struct KnownField {
    pub(crate) field: Field,
    /// The bits that are set once the field is present.
    pub(crate) there: u64,
    /// The bits that are set as long as its value is not the default.
    pub(crate) filled: u64,
    pub(crate) mark: Mark,
}

/// A message type with its look-up and its required fields as a bit set.
#[derive(Debug)]
pub(crate) struct MessageType {
    pub(crate) name: String,
    pub(crate) fields: Vec<KnownField>,
    /// From a field's number to its index in `fields`.
    pub(crate) by_number: Table<usize>,
    pub(crate) required: u64,
    /// The bits of fields that keep a request out of batches if they are empty.
    expected: u64,
}

impl MessageType {
    /// Fails if a number occurs twice, or if more is required than there are bits.
    pub(crate) fn new(message: Message, marks: Vec<Mark>) -> Result<Self, PlanError> {
        let Message { name, fields } = message;
        let asked = |(field, mark): (&Field, &Mark)| {
            usize::from(field.require != Require::Nothing) + usize::from(mark.expected)
        };
        let count = fields.iter().zip(&marks).map(asked).sum();
        if count > u64::BITS as usize {
            return Err(PlanError::ManyRequired {
                message: name,
                count,
            });
        }
        let (mut required, mut expected) = (0_u64, 0_u64);
        let known = |(field, mark): (Field, Mark)| {
            let (mut there, mut filled) = (0, 0);
            // Of such a field, only its presence can be required.
            let whole = field.repeated || matches!(field.kind, Kind::Message(_) | Kind::Group);
            let mut bit = |all: &mut u64, is_filled: bool, taken: u64| {
                let bit = 1 << taken.count_ones();
                *all |= bit;
                *if is_filled && !whole {
                    &mut filled
                } else {
                    &mut there
                } |= bit;
            };
            let taken = required | expected;
            match field.require {
                Require::Nothing => {}
                Require::Present => bit(&mut required, false, taken),
                Require::Filled => bit(&mut required, true, taken),
            }
            if mark.expected {
                let taken = required | expected;
                bit(&mut expected, true, taken);
            }
            KnownField {
                field,
                there,
                filled,
                mark,
            }
        };
        let fields: Vec<KnownField> = fields.into_iter().zip(marks).map(known).collect();
        let rows = fields.iter().enumerate();
        let rows = rows.map(|(index, known)| (known.field.number, index));
        let by_number = Table::new(rows.collect()).map_err(|number| PlanError::TwiceTheNumber {
            message: name.clone(),
            number,
        })?;
        Ok(Self {
            name,
            fields,
            by_number,
            required,
            expected,
        })
    }

    /// The index of the field that has `number`.
    pub(crate) fn field(&self, number: u32) -> Result<usize, PlanError> {
        let index = self.by_number.at(number).copied();
        index.ok_or_else(|| PlanError::NoField {
            message: self.name.clone(),
            number,
        })
    }

    /// Whether a field that keeps a request out of batches if it is empty is not among `held`.
    #[inline]
    pub(crate) const fn lacks_expected(&self, held: u64) -> bool {
        held & self.expected != self.expected
    }

    /// The first required field that is not among `held`.
    #[inline]
    pub(crate) fn missing(&self, held: u64) -> Option<&Field> {
        if held & self.required == self.required {
            return None;
        }
        let lacking =
            |known: &&KnownField| (known.there | known.filled) & self.required & !held != 0;
        self.fields.iter().find(lacking).map(|known| &known.field)
    }
}

/// Marks a number in a [`Table`] for which there is no row.
const ABSENT: u8 = u8::MAX;

/// Rows by field number. Nearly all numbers are below 32 and are found by index; only the
/// others need a search.
#[derive(Debug)]
pub(crate) struct Table<T> {
    low: [u8; 32],
    rows: Vec<(u32, T)>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            low: [ABSENT; 32],
            rows: Vec::new(),
        }
    }
}

impl<T> Table<T> {
    /// Fails with the number that occurs twice.
    pub(crate) fn new(mut rows: Vec<(u32, T)>) -> Result<Self, u32> {
        rows.sort_by_key(|&(number, _)| number);
        if let Some(pair) = rows.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(pair[0].0);
        }
        let mut low = [ABSENT; 32];
        for (index, &(number, _)) in rows.iter().enumerate().take_while(|(_, row)| row.0 < 32) {
            low[number as usize] = index as u8; // at most 32 rows come before number 32
        }
        Ok(Self { low, rows })
    }

    #[inline]
    pub(crate) fn at(&self, number: u32) -> Option<&T> {
        let index = match self.low.get(number as usize) {
            Some(&ABSENT) => return None,
            Some(&index) => usize::from(index),
            None => self.rows.binary_search_by_key(&number, |row| row.0).ok()?,
        };
        self.rows.get(index).map(|(_, value)| value)
    }
}
