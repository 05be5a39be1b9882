//! Merges requests, and splits replies, as bytes: nothing is decoded.
//!
//! A [`Plan`] is what remains of a policy's names once they are resolved: field numbers and
//! kinds. [`Plan::scan`] walks a call's message once and says whether it may share a batch.
//! [`Plan::merge`] writes many messages as one, and [`Plan::split`] gives each caller its part
//! of the reply. A message travels in a gRPC frame ([`frame`]).
//!
//! A message holds its entries in one of these forms ([`Form`]): any number of them in a repeated
//! field (the batch form), which may lie in another message; a single one whose fields are at the
//! top level (the older single form, or the request of another method); or a single one that is
//! the whole request, wrapped for another method.
//!
//! All of this works on the encoded bytes, because decoding, cloning and encoding a request
//! would cost more than everything else that ferry does with it, and because concatenating
//! protobuf messages already means "append the repeated field".
//!
//! The module is pure: no clock, no IO, no lock, no descriptor library. Whoever has the
//! descriptors (the policy loader, or a library's user by hand) fills a [`Shape`], and nothing
//! here depends on where it came from.
//!
//! # Example
//!
//! Two callers each ask `message Request { repeated string words = 1; }`, and the upstream
//! answers `message Reply { repeated string translations = 1; }`.
//!
//! ```
//! use bytes::{Bytes, BytesMut};
//! use ferry_layers::wire::*;
//!
//! // `plan/` checks the description of the method once.
//! let words = Field {
//!     number: 1,
//!     name: "words".into(),
//!     kind: Kind::Text,
//!     repeated: true,
//!     require: Require::Nothing,
//!     choice: None,
//!     max_len: None,
//!     non_portable: NonPortable::Nothing,
//!     map: false,
//! };
//! let translations = SplitShape { subresponse: 1, ..SplitShape::default() };
//! let plan = Plan::new(Shape {
//!     messages: vec![Message { name: "Request".into(), fields: vec![words] }],
//!     batched_field: 1,
//!     reply: ReplyShape { split: Some(translations), ..ReplyShape::default() },
//!     ..Shape::default()
//! })?;
//!
//! // `request/` scans each call into a piece. A record is a tag (0x0a), a length and a value.
//! let Scan::Merge(one) = plan.scan(&Bytes::from("\x0a\x03one"))? else { panic!() };
//! let Scan::Merge(two) = plan.scan(&Bytes::from("\x0a\x03two"))? else { panic!() };
//!
//! // Pieces of one partition merge into one request.
//! assert_eq!(one.partition(), two.partition());
//! let mut request = BytesMut::new();
//! plan.merge([&one, &two], &mut request);
//! assert_eq!(request, "\x0a\x03one\x0a\x03two");
//!
//! // `reply/` gives each caller the reply that its own call would have had.
//! let parts = plan.split(&Bytes::from("\x0a\x02un\x0a\x04deux"), [&one, &two])?;
//! assert_eq!(parts, Parts::Each(vec![Ok("\x0a\x02un".into()), Ok("\x0a\x04deux".into())]));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod encoding;
mod plan;
mod reply;
mod request;

pub use encoding::{Kind, Malformed, Record, Records, WireType, frame, key_hash, records};
pub use plan::{
    Condition, Expected, Field, FieldState, Fill, KeyUse, Lift, LiftedField, Made, Message,
    NonPortable, Plan, PlanError, ReplyCheck, ReplyShape, Require, ScanError, Shape, SharedField,
    SplitError, SplitShape, StatusShape, Wrap,
};
pub use reply::{EntryStatus, Parts};
pub use request::{Form, Piece, Placement, Reason, Scan, group_of};

#[doc(hidden)]
pub mod rules {
    pub use super::{
        encoding::{IdShape, Path, Step, ValueType},
        plan::{Learned, LearnedSize, rules::*, table::*},
        reply::{Divided, Doubt, Echo, Echoes, Failure, Fields, Findings, Guess, Trust},
    };
}

#[cfg(test)]
mod tests;
