//! The role that the loader assigns to each field of a batch's reply, and its reason.
//! `ferry check -v` prints them, and `ferry verify` reads them.

/// One field of a batch's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplyField {
    /// The field's dotted path from the reply, through the list of parts. Empty for a message of a
    /// streamed reply.
    pub path: String,
    /// The role that ferry assumes for the field.
    pub role: FieldRole,
    /// How ferry knows the role.
    pub source: RoleSource,
    /// Whether callers receive the field.
    pub is_passed_on: bool,
    /// Whether the policy or a standard type defines the meaning of all its values, and of all
    /// fields inside it.
    pub is_accounted_for: bool,
    /// The path of a status, if this field's value decides whether that status is a failure.
    pub decides: Option<String>,
}

/// The role of a field in a batch's reply. If a field has several, the first in this list is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum FieldRole {
    /// The status of one entry.
    Status,
    /// A list of the entries' statuses.
    StatusList,
    /// An error of the whole batch.
    BatchError,
    /// A field that must have a certain value.
    Required,
    /// The list of parts.
    Parts,
    /// Values for each row of the request.
    Columns,
    /// A field by which parts are matched with entries.
    Key,
    /// The request's `call_id`.
    CallId,
    /// The field in which legacy clients get their part.
    LegacyPart,
    /// A field that, according to the policy, reports no failure.
    NoFailure,
    /// A field outside the parts that, according to the policy, every caller may get.
    Shared,
    /// A count of entries, which must show that all have succeeded, or agree with the parts.
    Count,
    /// A code or a text that belongs to the status of an entry.
    StatusDetail,
    /// Another member of the oneof that holds the caller's reply.
    Alternative,
    /// An error that callers read themselves.
    ShownError,
    /// A field in which legacy clients seem to expect their answer.
    OldAnswer,
    /// A field that may announce further parts, such as the token of a next page.
    More,
    /// A field that callers receive, and that ferry does not read.
    PassedOn,
    /// A field that neither ferry nor a caller reads.
    Dropped,
}

/// How ferry knows the role of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoleSource {
    /// A setting names the field, and defines what its values mean.
    Policy,
    /// A setting names the field, but not the values that mean success.
    PolicyAndName,
    /// The field's type has a standard meaning, as `google.rpc.Status` does.
    StandardType,
    /// A name suggests the role. That only makes ferry more careful.
    Name,
    /// The role follows from which fields the caller's reply has.
    Descriptors,
}

impl RoleSource {
    /// Returns whether a setting names the field.
    pub const fn is_written(self) -> bool {
        matches!(self, Self::Policy | Self::PolicyAndName)
    }

    /// Returns whether the role, or the meaning of the field's values, is guessed from names.
    pub const fn is_guess(self) -> bool {
        matches!(self, Self::PolicyAndName | Self::Name)
    }
}
