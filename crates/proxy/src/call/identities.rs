//! Interns identities, so that calls with equal metadata share one copy of it. This saves memory,
//! since a token is often larger than the message.

use std::{
    cell::RefCell,
    collections::HashMap,
    hash::BuildHasher,
    sync::{Arc, LazyLock, Mutex, Weak},
};

use ferry_layers::internal::lock;
use http::{HeaderName, HeaderValue};

use super::{HASHER, Identity};

/// The identities of open calls, by their hashes.
static IN_USE: LazyLock<Mutex<HashMap<u64, Weak<Identity>>>> = LazyLock::new(Mutex::default);

thread_local! {
    /// This thread's latest identity, and the digest of its certificate. Nearly every call has an
    /// identity, if only its `user-agent`, and most have the same as the previous call. Those need
    /// no allocation, hash or lock.
    static LAST: RefCell<Option<(Arc<Identity>, Vec<u8>)>> = const { RefCell::new(None) };
}

impl Identity {
    /// Returns the identity made of the `headers` and the digest of the caller's `certificate`.
    /// Reuses an equal identity if other calls hold one.
    pub(crate) fn shared<'a, I>(headers: impl Fn() -> I, certificate: &[u8]) -> Arc<Self>
    where
        I: Iterator<Item = (&'a HeaderName, &'a HeaderValue)>,
    {
        LAST.with_borrow_mut(|last| {
            if let Some((identity, digest)) = last
                && digest == certificate
                && identity.has_exactly(headers())
            {
                return Arc::clone(identity);
            }
            let headers = headers().map(|(name, value)| (name.clone(), value.clone()));
            let identity = Self::new(headers.collect(), certificate).interned();
            *last = Some((Arc::clone(&identity), certificate.to_vec()));
            identity
        })
    }

    /// Returns whether the identity has these `headers`, in this order, and no others.
    fn has_exactly<'a>(
        &self,
        mut headers: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>,
    ) -> bool {
        let mut own = self.headers.iter();
        headers.all(|field| own.next() == Some(field)) && own.next().is_none()
    }

    /// Returns an equal identity that other calls already hold, or else registers and returns this
    /// one.
    fn interned(self) -> Arc<Self> {
        let (hash, mut in_use) = (HASHER.hash_one(&self.key), lock(&IN_USE));
        if in_use.len() == in_use.capacity() {
            in_use.retain(|_, it| it.strong_count() > 0);
            let live = in_use.len();
            in_use.reserve(live);
        }
        let known = in_use.entry(hash).or_default();
        let equal = known.upgrade().filter(|other| other.key == self.key);
        let shared = equal.unwrap_or_else(|| Arc::new(self));
        *known = Arc::downgrade(&shared);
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
            let headers = HeaderMap::from_iter([(AUTHORIZATION, token.into())]);
            Identity::shared(|| headers.iter(), &[])
        };
        let held: Vec<_> = (0..100).map(of).collect();
        for (token, held) in (0..).zip(&held) {
            assert!(Arc::ptr_eq(&of(token), held));
            assert_eq!(held.headers[AUTHORIZATION], token.to_string());
        }
    }

    #[test]
    fn the_previous_identity_is_not_reused_for_another_caller() {
        let one = HeaderMap::from_iter([(AUTHORIZATION, 1.into())]);
        let more = HeaderMap::from_iter([(AUTHORIZATION, 1.into()), (AUTHORIZATION, 2.into())]);
        for (headers, certificate) in [(&one, "a"), (&one, "b"), (&more, "b"), (&one, "b")] {
            let shared = Identity::shared(|| headers.iter(), certificate.as_bytes());
            let built = Identity::new(headers.clone(), certificate.as_bytes());
            assert_eq!(shared.key, built.key);
        }
    }
}
