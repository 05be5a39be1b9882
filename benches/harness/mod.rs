//! Helpers that the benchmarks share: flags, child processes, load generators and measuring in
//! rounds.

pub(crate) mod asked;
pub(crate) mod calls;
pub(crate) mod child;
pub(crate) mod flags;
pub(crate) mod h2load;
pub(crate) mod machine;
pub(crate) mod running;
pub(crate) mod served;
pub(crate) mod telling;
pub(crate) mod turns;
