//! Counts an answer once, however many callers share its memory. It is charged to the connection of the
//! first, until the last has read it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use ferry_layers::lock::lock;

use super::ClientConnection;

/// By the address and length of each answer: its counted form, and the number of its callers.
static HELD: Mutex<BTreeMap<(usize, usize), (Bytes, usize)>> = Mutex::new(BTreeMap::new());

/// One caller's hold on an answer.
struct Hold(Bytes);

impl Hold {
    fn key(&self) -> (usize, usize) {
        (self.0.as_ptr().addr(), self.0.len())
    }
}

impl ClientConnection {
    /// [`Self::hold_unread`] for an `answer` that other callers may hold too.
    pub(crate) fn hold_shared(self: &Arc<Self>, answer: Bytes) -> Bytes {
        let hold = Hold(answer);
        lock(&HELD)
            .entry(hold.key())
            .or_insert_with(|| (self.hold_unread(hold.0.clone()), 0))
            .1 += 1;
        Bytes::from_owner(hold)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut held = lock(&HELD);
        match held.get_mut(&self.key()) {
            Some((_, callers @ 2..)) => *callers -= 1,
            _ => _ = held.remove(&self.key()),
        }
    }
}

impl AsRef<[u8]> for Hold {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
