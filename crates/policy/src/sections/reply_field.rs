//! What the loader takes each field of a batch's reply for.

/// One field of a batch's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplyField {
    /// Its dotted path from the reply, through the list of parts. It is empty for a message of a stream.
    pub path: String,
    /// What it is taken for.
    pub role: FieldRole,
    /// How ferry knows that.
    pub source: RoleSource,
    /// Whether callers get it.
    pub is_passed_on: bool,
    /// Whether the policy or a standard type says what each of its values means, and all that lies inside it.
    pub is_accounted_for: bool,
    /// Whether it is a write's field that neither ferry nor a caller reads, and that nothing accounts for.
    pub is_overlooked: bool,
    /// The path of the status whose failures its value decides, if it does.
    pub decides: Option<String>,
}

/// What a field of a reply is taken for. Of several roles, the first in this list is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum FieldRole {
    /// The status of one entry.
    Status,
    /// A list of such statuses.
    StatusList,
    /// An error of the whole batch.
    BatchError,
    /// It must have a certain value.
    Required,
    /// The list of parts.
    Parts,
    /// Values for each row of the request.
    Columns,
    /// Parts are matched with entries by it.
    Key,
    /// The request's `call_id`.
    CallId,
    /// Old clients get their part in it.
    LegacyPart,
    /// The policy says that it reports no failure.
    NoFailure,
    /// A flag or a count that sums up the failures of entries.
    Summary,
    /// A number of entries, which must show that all have succeeded, or agree with the parts.
    Count,
    /// A code or a text that belongs to the status of an entry.
    StatusDetail,
    /// Another member of the oneof that holds the caller's reply.
    Alternative,
    /// It looks like a status, and ferry does not read it.
    Suspect,
    /// An error that callers read themselves.
    ShownError,
    /// Old clients seem to read their answer in it.
    OldAnswer,
    /// It may say that the reply lacks some parts only for now.
    More,
    /// Callers get it, and ferry does not read it.
    PassedOn,
    /// Nobody reads it.
    Dropped,
}

/// How ferry knows the role of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoleSource {
    /// A setting says all.
    Policy,
    /// A setting names the field, and ferry guesses from names what its values mean.
    PolicyAndName,
    /// Its type has a standard meaning, as `google.rpc.Status` does.
    StandardType,
    /// ferry guesses it from a name.
    Name,
    /// It follows from which fields the caller's reply has.
    Descriptors,
}

impl RoleSource {
    /// Whether a setting names the field.
    pub const fn is_written(self) -> bool {
        matches!(self, Self::Policy | Self::PolicyAndName)
    }

    /// Whether a name decides any of it.
    pub const fn is_guess(self) -> bool {
        matches!(self, Self::PolicyAndName | Self::Name)
    }
}
