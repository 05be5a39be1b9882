//! A bit set of gRPC status codes. Bisection and the breaker use it to track which errors fail a
//! whole batch. PURE (no clock, IO or async).

use tonic::Code;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Codes(u32);

impl Codes {
    pub(crate) const fn has(self, code: Code) -> bool {
        self.0 & Self::bit(code) != 0
    }

    pub(crate) const fn insert(&mut self, code: Code) {
        self.0 |= Self::bit(code);
    }

    pub(crate) const fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub(crate) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    const fn bit(code: Code) -> u32 {
        1 << code as u32
    }
}
