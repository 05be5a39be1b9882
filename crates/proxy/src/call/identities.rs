//! Interns identities, so that calls with equal metadata share one copy of it. This saves memory,
//! since a token is often larger than the message.

use std::{
    cell::RefCell,
    collections::HashMap,
    hash::BuildHasher,
    sync::{Arc, LazyLock, Mutex, Weak},
};

use ferry_layers::internal::lock;

use super::{HASHER, Identity};

/// The identities of open calls, by their hashes.
static IN_USE: LazyLock<Mutex<HashMap<u64, Weak<Identity>>>> = LazyLock::new(Mutex::default);

thread_local! {
    /// This thread's latest identity. Most calls have the same identity as the previous call, and
    /// then need neither a hash nor the lock.
    static LAST: RefCell<Weak<Identity>> = const { RefCell::new(Weak::new()) };
}

impl Identity {
    /// Returns an equal identity that other calls already hold, or else registers and returns this
    /// one.
    pub(crate) fn shared(self) -> Arc<Self> {
        let if_equal = |other: &Weak<Self>| other.upgrade().filter(|it| it.key == self.key);
        if let Some(last) = LAST.with_borrow(if_equal) {
            return last;
        }
        let (hash, mut in_use) = (HASHER.hash_one(&self.key), lock(&IN_USE));
        if in_use.len() == in_use.capacity() {
            in_use.retain(|_, it| it.strong_count() > 0);
            let live = in_use.len();
            in_use.reserve(live);
        }
        let known = in_use.entry(hash).or_default();
        let shared = if_equal(known).unwrap_or_else(|| Arc::new(self));
        *known = Arc::downgrade(&shared);
        LAST.set(known.clone());
        shared
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, header::AUTHORIZATION};

    use super::*;

    #[test]
    fn only_equal_identities_are_shared() {
        let of = |token: u32| {
            Identity::new(HeaderMap::from_iter([(AUTHORIZATION, token.into())]), &[]).shared()
        };
        let held: Vec<_> = (0..100).map(of).collect();
        for (token, held) in (0..).zip(&held) {
            assert!(Arc::ptr_eq(&of(token), held));
            assert_eq!(held.headers[AUTHORIZATION], token.to_string());
        }
    }
}
