//! What becomes of a call. Its method resolves once to a route (`table`), its message is looked at
//! (`inspect`), one function decides (`decide`), and a call outside a batch leaves by `single`.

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
