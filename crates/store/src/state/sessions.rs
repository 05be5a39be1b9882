//! The sessions that one group has applied at this node.

use std::{io, ops::ControlFlow};

use bytes::Bytes;

use super::view::View;
use crate::disk::keys;

/// The applied sessions of one group.
#[derive(Clone)]
pub struct Sessions(pub(super) View);

impl Sessions {
    /// The session of one client. May block on the disk.
    ///
    /// # Errors
    /// If the database cannot be read, or the group was shut down.
    pub fn get(&self, client_id: &[u8]) -> io::Result<Option<Bytes>> {
        let mut key = Vec::with_capacity(1 + client_id.len());
        keys::session(&mut key, client_id);
        self.0.read(&key)
    }

    /// Calls `visit` with every client id and its session, as of one moment and
    /// in the order of the client ids, until it breaks. Returns how many were
    /// visited. Blocks: call it from a thread that may.
    ///
    /// # Errors
    /// As [`View::subscriptions`].
    pub fn for_each(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<u64> {
        // The table's byte comes first; the rest of the key is the client id.
        self.0
            .each(&[keys::SESSIONS], |key, session| visit(&key[1..], session))
    }

    /// The exact number of sessions. Reads them all, and blocks.
    ///
    /// # Errors
    /// As [`Sessions::for_each`].
    pub fn count(&self) -> io::Result<u64> {
        self.for_each(|_, _| ControlFlow::Continue(()))
    }
}
