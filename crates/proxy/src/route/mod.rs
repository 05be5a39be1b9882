//! Routes the calls that the dispatcher receives. `table` looks up the method's route, `inspect`
//! examines the message, and `decide` chooses whether to batch the call. `single` sends the calls
//! that join no batch.

mod admission;
pub(crate) mod caller;
pub(crate) mod decide;
pub(crate) mod inspect;
pub(crate) mod missed;
pub mod router;
pub(crate) mod single;
mod streaming;
pub(crate) mod table;
mod turn;

pub use admission::Admission;
