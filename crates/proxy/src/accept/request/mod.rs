//! One call: where it goes, who makes it, what its message holds, and its response.

mod call_future;
mod caller;
mod dispatch;
mod incoming_body;
mod inspect;
mod limited;
mod observe;
mod read_body;
mod relayed;
pub mod response;
mod robustmq;
pub mod route;
mod validate;

pub use call_future::CallFuture;
pub use dispatch::{DispatchMethod, Dispatcher};
pub use incoming_body::IncomingBody;
pub(crate) use incoming_body::{Intake, Requests};
#[cfg(test)]
pub(crate) use inspect::{Finding, inspect};
pub use observe::Observer;
#[cfg(test)]
pub(crate) use read_body::BodyReader;
pub use validate::Validator;
