//! The values of `upstream.validate`, which selects the RobustMQ encoding against which ferry
//! checks sessions and subscriptions.

/// How a range of RobustMQ's versions encodes sessions and subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The layout from v0.3.4 on.
    WithTenant,
    /// The layout before v0.3.4.
    WithoutTenant,
}

impl Layout {
    /// The values, by their names in a policy.
    pub(crate) const ALL: [(&'static str, Option<Self>); 3] = [
        ("robustmq-v0.3.4", Some(Self::WithTenant)),
        ("robustmq-v0.2.14", Some(Self::WithoutTenant)),
        ("off", None),
    ];

    /// Returns the RobustMQ versions that are known to use this layout, for messages.
    pub const fn versions(self) -> &'static str {
        match self {
            Self::WithTenant => "RobustMQ v0.3.4 to v0.4.11",
            Self::WithoutTenant => "RobustMQ v0.2.14 to v0.3.3",
        }
    }
}
