//! [`BatchReply`], the answer to a batch, which the batch layer fans out to the callers. Also
//! converts the errors found while splitting a reply to statuses.

use bytes::Bytes;
use ferry_layers::batch::{BatchError, Split};
use ferry_wire::{EntryStatus, SplitError};
use tonic::{Code, Status};

use super::failure::{Cause, is_from_upstream};

/// The messages that go to the callers of a batch.
#[derive(Clone, Debug)]
pub enum BatchReply {
    /// One message that every caller gets.
    Same(Bytes),
    /// One message or error for each call, in the batch's order.
    Each(Vec<Result<Bytes, BatchError<Status>>>),
}

impl Split<Status> for BatchReply {
    type Part = Bytes;

    fn measures_work(&self) -> bool {
        // An entry's own error is part of a reply, so the upstream did the work. A status for a
        // whole call may be an immediate rejection.
        let is_reply = |part: &Result<_, BatchError<Status>>| match part {
            Ok(_) => true,
            Err(BatchError::Own(status)) => !is_from_upstream(status),
            Err(_) => false,
        };
        match self {
            Self::Same(_) => true,
            Self::Each(parts) => parts.iter().any(is_reply),
        }
    }

    fn split(
        self,
        requests: usize,
    ) -> Result<impl Iterator<Item = Result<Bytes, BatchError<Status>>> + Send, BatchError<Status>>
    {
        let (same, each) = match self {
            Self::Same(reply) => (std::iter::repeat_n(reply, requests), Vec::new()),
            Self::Each(parts) if parts.len() == requests => {
                (std::iter::repeat_n(Bytes::new(), 0), parts)
            }
            Self::Each(parts) => {
                return Err(BatchError::Unsplittable {
                    entries: requests,
                    parts: parts.len(),
                });
            }
        };
        Ok(same.map(Ok).chain(each))
    }
}

/// Returns the status for a reply that cannot be split among its callers. It gives the reason, but
/// reveals nothing of the other callers' parts.
pub(crate) fn of_split(error: &SplitError) -> Status {
    let code = match error {
        SplitError::NotHeld { code, .. } => Code::from(*code),
        _ => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Converts one entry's error in a reply to a status.
///
/// A non-standard code becomes UNKNOWN, and its details are dropped: they would still contain the
/// old code, and clients reject such a mismatch. Unless the original code is negative,
/// `Cause::Entry` keeps it, so that it can be sent to the caller.
pub(crate) fn of_entry(status: EntryStatus) -> Status {
    let code = Code::from(status.code);
    let details = match code as i32 == status.code {
        true => status.details,
        false => Bytes::new(),
    };
    let number = if status.code < 0 {
        code as i32
    } else {
        status.code
    };
    Cause::Entry(number).of(Status::with_details(code, status.message, details))
}

#[cfg(test)]
mod tests {
    use super::{super::failure::from_upstream, *};

    fn parts(reply: BatchReply, requests: usize) -> Result<Vec<Result<Bytes, Code>>, String> {
        let parts = reply.split(requests).map_err(|error| error.to_string())?;
        let code = |error: BatchError<Status>| match error {
            BatchError::Own(status) => status.code(),
            other => panic!("not an entry's own: {other}"),
        };
        Ok(parts.map(|part| part.map_err(code)).collect())
    }

    #[test]
    fn one_reply_for_all_is_told_to_each() {
        let reply = Bytes::from_static(b"done");
        let all = parts(BatchReply::Same(reply.clone()), 2);
        assert_eq!(all, Ok(vec![Ok(reply.clone()), Ok(reply)]));
    }

    #[test]
    fn an_entrys_own_error_is_told_to_its_caller_alone() {
        let own = EntryStatus {
            code: 5,
            message: "no such order".into(),
            details: Bytes::new(),
        };
        let reply = BatchReply::Each(vec![Ok(Bytes::new()), Err(BatchError::Own(of_entry(own)))]);
        assert_eq!(
            parts(reply, 2),
            Ok(vec![Ok(Bytes::new()), Err(Code::NotFound)])
        );
    }

    #[test]
    fn a_reply_that_holds_only_errors_shows_how_long_batches_take_and_a_refusal_does_not() {
        let own = EntryStatus {
            code: 5,
            message: String::new(),
            details: Bytes::new(),
        };
        assert!(BatchReply::Each(vec![Err(BatchError::Own(of_entry(own)))]).measures_work());
        let refused = from_upstream(Status::already_exists("it does"));
        assert!(!BatchReply::Each(vec![Err(BatchError::Own(refused))]).measures_work());
    }

    #[test]
    fn details_are_told_only_beside_the_code_that_they_tell() {
        for (code, expected) in [
            (5, (Code::NotFound, &b"x"[..])),
            (100, (Code::Unknown, b"")),
        ] {
            let status = of_entry(EntryStatus {
                code,
                message: String::new(),
                details: Bytes::from_static(b"x"),
            });
            assert_eq!((status.code(), status.details()), expected);
        }
    }

    #[test]
    fn parts_that_are_too_few_are_an_error_to_all() {
        let reply = BatchReply::Each(vec![Ok(Bytes::new())]);
        assert!(parts(reply, 2).is_err_and(|error| error.contains("a batch of 2 entries with 1")));
    }
}
