//! Reads a status that a reply holds, for one entry or for the whole batch.

use bytes::Bytes;

use super::split::EntryStatus;
use crate::wire::{
    encoding::{Malformed, records},
    plan::{Fails, StatusRule},
};

const UNKNOWN: i32 = 2;
const FAILURE_WORDS: [&str; 8] = [
    "err", "fail", "invalid", "denied", "reject", "not", "conflict", "exists",
];

impl StatusRule {
    /// The number of the holder's field that the status is in.
    pub(crate) fn field(&self) -> Option<u32> {
        let paths = std::iter::once(&self.at).chain(&self.codes);
        let mut paths = paths.chain(&self.message);
        paths.find_map(|path| Some(path.steps.first()?.number))
    }

    /// The failure that `holder` reports, if any: the service's own code, and the gRPC status.
    pub(super) fn failure(&self, holder: &[u8]) -> Result<Option<(i64, EntryStatus)>, Malformed> {
        let Some(status) = self.at.find(holder)? else {
            return Ok(None);
        };
        let mut failed = None;
        for path in &self.codes {
            let code = path.number(&status)?;
            failed = failed.or((!self.ok.contains(&code)).then_some(code));
        }
        let has_failed = match self.fails {
            Fails::ByCode => false,
            Fails::ByWords => {
                let text = String::from_utf8_lossy(&status).to_lowercase();
                FAILURE_WORDS.iter().any(|word| text.contains(word))
            }
            Fails::IfFilled => !status.is_empty(),
            Fails::IfPresent => true,
        };
        if failed.is_none() && !has_failed {
            return Ok(None);
        }
        let text = self.message.as_ref().map(|path| path.find(&status));
        let text = text.transpose()?.flatten().unwrap_or_default();
        let own = failed.unwrap_or(0);
        let mapped = self.mapped.iter().find(|(from, _)| *from == own);
        let kept = i32::try_from(own).ok().filter(|code| *code != 0);
        let code = mapped.map(|(_, to)| *to).or(self.otherwise).or(kept);
        // Clients reject details that name another code than the status does.
        let has_details = code == kept
            && self.details.is_some()
            && (records(&status).flatten()).any(|record| Some(record.number) == self.details);
        let status = EntryStatus {
            code: code.unwrap_or(UNKNOWN),
            message: match (&self.message, failed) {
                (None, None) => "the upstream reports that this call failed".into(),
                (None, Some(code)) => format!("the upstream reports code {code} for this call"),
                _ => String::from_utf8_lossy(&text).into_owned(),
            },
            details: match has_details {
                true => Bytes::copy_from_slice(&status),
                false => Bytes::new(),
            },
        };
        Ok(Some((own, status)))
    }
}
