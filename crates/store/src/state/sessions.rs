//! Reads the MQTT sessions from one group's local state. [`View::sessions`] returns the handle.

use std::{io, ops::ControlFlow};

use bytes::Bytes;

use super::view::View;
use crate::disk::keys;

/// A handle for reading the sessions that one group has applied at this node.
#[derive(Clone)]
pub struct Sessions(pub(super) View);

impl Sessions {
    /// Returns the session of `client_id`, if there is one. May block on the disk.
    ///
    /// # Errors
    /// If the database cannot be read, or the group was shut down.
    pub fn get(&self, client_id: &[u8]) -> io::Result<Option<Bytes>> {
        let mut key = Vec::with_capacity(1 + client_id.len());
        keys::session(&mut key, client_id);
        self.0.read(&key)
    }

    /// Calls `visit` with each client id and its session, in the order of the ids, until `visit`
    /// breaks. All sessions are read as of one moment. Returns the number visited. Blocks, so call
    /// it from a thread that may block.
    ///
    /// # Errors
    /// As [`View::subscriptions`].
    pub fn for_each(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<u64> {
        // Skip the key's first byte, which names the table. The rest is the client id.
        self.0
            .each(&[keys::SESSIONS], |key, session| visit(&key[1..], session))
    }

    /// Returns the exact number of sessions. Reads all of them, and blocks the thread.
    ///
    /// # Errors
    /// As [`Sessions::for_each`].
    pub fn count(&self) -> io::Result<u64> {
        self.for_each(|_, _| ControlFlow::Continue(()))
    }
}
