//! The `limited` key: unary methods whose forwarded calls wait for the limit.

use ferry_layers::batch::QueueSettings;

use super::bounds::{priority, queue};
use crate::{
    keys::{LIMITED, LIMITED_QUEUE},
    yaml::{At, Found, Section},
};

/// A method whose forwarded calls wait in the queue for a permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limited {
    /// `/package.Service/Method`.
    pub path: String,
    /// The bounds of what waits.
    pub queue: QueueSettings,
    /// The highest goes first.
    pub priority: u8,
}

/// Reads the list, with each item's place.
pub(super) fn read(top: &Section<'_>, found: &mut Found) -> Vec<At<Limited>> {
    let list = top.list("limited", found).unwrap_or_default();
    let read = |(i, node)| {
        let item = Section::open(node, &format!("limited[{i}]"), &LIMITED, found)?;
        let queue = queue(&item.part("queue", &LIMITED_QUEUE, found), found);
        let priority = priority(&item, found);
        item.require("selector", "write selector: package.Service/Method", found)?;
        let At { value, at } = item.text("selector", found)?;
        let path = format!("/{value}");
        let value = Limited {
            path,
            queue,
            priority,
        };
        Some(At { value, at })
    };
    list.iter().enumerate().filter_map(read).collect()
}
