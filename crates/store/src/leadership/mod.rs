//! Leadership in a cluster, on top of openraft: detects a lost leader and silent members, forwards
//! requests to the leader, and refuses outdated or diverged leaders. `group/` and `cluster/` use
//! this.

mod divergence;
mod fence;
pub(crate) mod leader_loss;
mod leader_route;
mod leader_watch;
mod membership_state;
mod silent_members;
mod stall;

pub(crate) use divergence::Divergence;
pub(crate) use fence::{Fence, FenceAt};
pub use leader_route::ReadError;
pub(crate) use leader_route::{Leader, LeaderRoute, NO_LEADER};
pub(crate) use leader_watch::LeaderWatch;
pub(crate) use membership_state::{
    CAUGHT_UP_ENTRIES, MemberRole, MembershipState, end_term, has_caught_up, is_committed,
    is_responsive, lag, leads, removal, transfer_targets, was_removed,
};
