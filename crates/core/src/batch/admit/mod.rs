//! Admission: the counts of what waits, and which callers are let in or shed.

pub(super) mod bypass;
pub(super) mod flows;
pub(super) mod late;
pub(super) mod leavers;
pub(super) mod queue;
pub(super) mod reservation;
pub(super) mod shed;
pub(super) mod unsent;
pub(super) mod waiter;
