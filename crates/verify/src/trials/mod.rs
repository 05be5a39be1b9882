//! Sends trial batches to the server, and works out what their callers would get under a rule.
//!
//! `lab` prepares the calls, and measures the `baseline` of direct calls. `evidence` chooses the
//! trials and runs them, and `judge` compares their replies with the baseline. All requests go
//! through `server`.

pub(crate) mod answers;
pub(crate) mod baseline;
pub(crate) mod compare;
mod counters;
pub(crate) mod evidence;
pub(crate) mod flaw;
pub(crate) mod forms;
pub(crate) mod judge;
pub(crate) mod lab;
pub(crate) mod lag;
pub(crate) mod large_reads;
pub(crate) mod overwrites;
pub(crate) mod pace;
pub(crate) mod proxy;
pub(crate) mod reply_values;
pub(crate) mod sequences;
pub(crate) mod server;
mod siblings;
mod survival;
pub(crate) mod trial;
pub(crate) mod troubles;
