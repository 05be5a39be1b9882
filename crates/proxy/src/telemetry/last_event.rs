//! The last event of a kind, in words.

use std::sync::Mutex;

use ferry_layers::lock::lock;

/// The most bytes that are kept of it.
const KEPT: usize = 200;

/// The last event; `None` until there is one.
#[derive(Debug, Default)]
pub(super) struct LastEvent(Mutex<Option<String>>);

impl LastEvent {
    pub(super) fn set(&self, what: &str) {
        let what = &what[..what.floor_char_boundary(KEPT)];
        let mut last = lock(&self.0);
        if last.as_deref() != Some(what) {
            *last = Some(what.to_owned());
        }
    }

    pub(super) fn text(&self) -> Option<String> {
        lock(&self.0).clone()
    }
}
