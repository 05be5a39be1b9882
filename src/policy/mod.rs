//! The rules that say which methods batch, and how.
//!
//! A policy file is read in three steps, each of which promises more than the last: text
//! becomes a tree that knows the place of each value (`tree`), the tree becomes the file's
//! shape (`file`), and the shape becomes a [`Policy`] (`rules`, with names resolved by
//! `descriptors`). Whoever holds a [`Policy`] need not check anything again.
//!
//! All faults of a file are reported at once, since an operator who has to fix them one at a
//! time gives up before the last.

// From text to a tree, and from there to the file's shape.
mod fault;
mod file;
mod read;
mod read_form;
mod read_reply;
mod regular_file;
mod section;
mod tree;
mod units;

// Which keys there are. The reader goes by these tables, and so does the schema for editors.
mod keys;
mod keys_guards;
mod keys_method;
mod keys_node;
mod keys_reply;
mod schema;

// From the shape to the rules: the file as a whole, and each of its sections.
mod bounds;
mod broadcast;
mod client_tls;
mod connections;
mod extensions;
mod guards;
mod idempotent;
mod layout;
mod listen;
mod metadata;
mod rules;
mod secret;
mod telemetry;
mod tls_files;
mod traces;
mod upstream;

// One method: its names are resolved by descriptors, and become a plan.
mod barrier;
mod columns;
mod descriptors;
mod editions;
mod entry;
mod fit;
mod form;
mod lift;
mod matching;
mod method;
mod on_error;
mod parts;
mod reply;
mod share;
mod status_type;
mod statuses;
mod value_path;

// The file of a node of a cluster.
mod nesting;
mod node;

// Policies and node files in words.
mod describe;
mod describe_method;
mod describe_node;
mod describe_reply;
mod set_keys;
mod warnings;

// Another policy takes the place of the one in force.
mod reload;
mod restart_only;
mod watch;

pub use connections::Connections;
pub use describe::describe;
pub use describe_method::plan;
pub use describe_node::describe_node;
pub use fault::{Fault, Faults, Position};
pub use idempotent::Idempotent;
pub(crate) use layout::Layout;
pub use listen::{AddressOverrides, Listen};
pub use metadata::{Classify, MetadataRules, OtherMetadata};
pub use node::{NodeAdmin, NodeFile};
pub use on_error::{OnError, Retry};
pub use reload::{Install, Reload, ReloadCause, ReloadablePolicy, Source};
pub use rules::{Health, Method, Mode, Policy, Upstream};
pub use schema::schema;
pub use secret::Secret;
pub use set_keys::{SetKey, set_keys};
pub use telemetry::Telemetry;
pub use traces::{CollectorSettings, SecretHeader};
pub(crate) use warnings::warnings;
pub use watch::FileStamp;

#[cfg(test)]
mod tests;
