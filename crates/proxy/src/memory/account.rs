//! Records how much memory each part of the proxy holds. A [`Charge`] counts towards the process's
//! total, which the budget bounds, and optionally towards the [`Account`] of one connection or
//! feature.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::{is_short, recharge};

/// A message below this many bytes is not charged, because the fixed charge for its call covers it.
pub(crate) const SMALL_MESSAGE: usize = 512;

/// The bytes that one connection or one feature holds.
#[derive(Debug, Default)]
pub(crate) struct Account(AtomicUsize);

impl Account {
    pub(crate) fn held(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Returns an empty charge on this account.
    pub(crate) fn open(self: &Arc<Self>) -> Charge {
        Charge {
            bytes: 0,
            account: Some(Arc::clone(self)),
        }
    }

    /// Charges twice `bytes`, for a message and one copy of it. A small message is not charged,
    /// which avoids updating shared counters.
    #[inline]
    pub(crate) fn charge_message(self: &Arc<Self>, bytes: usize) -> Charge {
        if bytes < SMALL_MESSAGE {
            return Charge::default();
        }
        let mut charge = self.open();
        charge.grow(2 * bytes);
        charge
    }
}

/// A number of bytes that stays charged until this value is dropped. The default charge is empty,
/// and belongs to no account.
#[derive(Debug, Default)]
pub(crate) struct Charge {
    bytes: usize,
    account: Option<Arc<Account>>,
}

impl Charge {
    pub(crate) fn of(bytes: usize) -> Self {
        let mut charge = Self::default();
        charge.grow(bytes);
        charge
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn grow(&mut self, more: usize) {
        self.bytes += more;
        recharge(0, more);
        if let Some(account) = &self.account {
            account.0.fetch_add(more, Relaxed);
        }
    }

    /// Charges `more` bytes for something that ferry can do without. Returns `false`, and charges
    /// nothing, if memory is short or the account would exceed `cap`. Without an account, `cap`
    /// applies to this charge.
    pub(crate) fn try_grow(&mut self, more: usize, cap: usize) -> bool {
        let held = self.account.as_ref().map_or(self.bytes, |it| it.held());
        let has_room = held + more <= cap && !is_short();
        if has_room {
            self.grow(more);
        }
        has_room
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        if self.bytes > 0 {
            recharge(self.bytes, 0);
            if let Some(account) = &self.account {
                account.0.fetch_sub(self.bytes, Relaxed);
            }
        }
    }
}
