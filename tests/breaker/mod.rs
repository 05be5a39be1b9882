//! Tests of the run-time checks that suspend merging, and of how merging resumes.

mod audits;
mod models;
mod retreats;
mod suspensions;
