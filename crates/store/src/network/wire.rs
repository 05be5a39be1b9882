//! Converts openraft's messages to and from protobuf, for `raft_network` and `cluster/server.rs`.
//! The functions named `read_*` decode, and the others encode.
//!
//! A command's bytes are sent exactly as they are in the log; protobuf only frames them. A message
//! that cannot be decoded is rejected with INVALID_ARGUMENT, and its meaning is never guessed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ferry_base::{
    command::Command,
    proto::raft::{
        AppendReply, AppendRequest, Blank, Conflict, LeaderId, LogEntry, LogId as LogIdMessage,
        Matching, Membership, SnapshotHead, TransferLeaderRequest, VoteReply, VoteRequest,
        VoteState, Voters, append_reply::Outcome, log_entry::Payload,
    },
};
use openraft::{
    BasicNode, EntryPayload, Membership as RaftMembership, StoredMembership,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest as RaftTransfer,
        VoteRequest as RaftVoteRequest, VoteResponse,
    },
};
use tonic::Status;

use crate::types::{Entry, LogId, SnapshotMeta, Types, Vote};

type RaftLeaderId = <Types as openraft::RaftTypeConfig>::LeaderId;
type Members = RaftMembership<u64, BasicNode>;

/// Returns the error for a message that lacks the required field `what`.
fn lacks(what: &str) -> Status {
    Status::invalid_argument(format!(
        "a message from another node lacks {what}; run the same version of ferry on all nodes"
    ))
}

const fn leader(id: &RaftLeaderId) -> LeaderId {
    LeaderId {
        term: id.term,
        node: id.node_id,
    }
}

fn read_leader(id: Option<LeaderId>) -> Result<RaftLeaderId, Status> {
    let id = id.ok_or_else(|| lacks("a leader id"))?;
    Ok(RaftLeaderId {
        term: id.term,
        node_id: id.node,
    })
}

pub(crate) const fn log_id(id: &LogId) -> LogIdMessage {
    LogIdMessage {
        leader: Some(leader(&id.leader_id)),
        index: id.index,
    }
}

pub(crate) fn read_log_id(id: LogIdMessage) -> Result<LogId, Status> {
    Ok(LogId {
        leader_id: read_leader(id.leader)?,
        index: id.index,
    })
}

fn log_ids(id: Option<&LogId>) -> Option<LogIdMessage> {
    id.map(log_id)
}

fn read_log_ids(id: Option<LogIdMessage>) -> Result<Option<LogId>, Status> {
    id.map(read_log_id).transpose()
}

pub(crate) const fn vote(vote: &Vote) -> VoteState {
    VoteState {
        leader: Some(leader(&vote.leader_id)),
        committed: vote.committed,
    }
}

pub(super) fn read_vote(vote: Option<VoteState>) -> Result<Vote, Status> {
    let vote = vote.ok_or_else(|| lacks("a vote"))?;
    Ok(Vote {
        leader_id: read_leader(vote.leader)?,
        committed: vote.committed,
    })
}

pub(crate) fn vote_request(group: u32, request: &RaftVoteRequest<Types>) -> VoteRequest {
    VoteRequest {
        group,
        vote: Some(vote(&request.vote)),
        last_log: log_ids(request.last_log_id.as_ref()),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// Decodes a vote request. `own` is this node's current vote.
///
/// The message has only a flag for a leadership transfer, but openraft needs the vote of the leader
/// that handed over. That is taken to be `own` if the candidate stands for the very next term.
/// Otherwise the flag is ignored.
pub(crate) fn read_vote_request(
    request: VoteRequest,
    own: Vote,
) -> Result<RaftVoteRequest<Types>, Status> {
    let last_log = read_log_ids(request.last_log)?;
    let mut read = RaftVoteRequest::<Types>::new(read_vote(request.vote)?, last_log);
    if request.leadership_transfer && read.vote.leader_id.term == own.leader_id.term + 1 {
        read.leadership_transfer_from = Some(own);
    }
    Ok(read)
}

pub(crate) fn vote_reply(reply: &VoteResponse<Types>) -> VoteReply {
    VoteReply {
        vote: Some(vote(&reply.vote)),
        granted: reply.vote_granted,
        last_log: log_ids(reply.last_log_id.as_ref()),
    }
}

pub(super) fn read_vote_reply(reply: VoteReply) -> Result<VoteResponse<Types>, Status> {
    let vote = read_vote(reply.vote)?;
    let last_log = read_log_ids(reply.last_log)?;
    Ok(VoteResponse::new(vote, last_log, reply.granted))
}

fn membership(members: &Members) -> Membership {
    let voters = members.get_joint_config().iter().map(|voters| Voters {
        nodes: voters.iter().copied().collect(),
    });
    Membership {
        voters: voters.collect(),
        addresses: members
            .nodes()
            .map(|(node, at)| (*node, at.addr.clone()))
            .collect(),
    }
}

fn read_membership(members: Membership) -> Result<Members, Status> {
    let voters: Vec<BTreeSet<u64>> = members
        .voters
        .into_iter()
        .map(|voters| voters.nodes.into_iter().collect())
        .collect();
    let nodes: BTreeMap<u64, BasicNode> = members
        .addresses
        .into_iter()
        .map(|(node, address)| (node, BasicNode { addr: address }))
        .collect();
    RaftMembership::new(voters, nodes)
        .map_err(|error| Status::invalid_argument(format!("a membership between nodes: {error}")))
}

fn entry(entry: Entry) -> LogEntry {
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank(Blank {}),
        EntryPayload::Normal(command) => Payload::Command(command.encoded().clone()),
        EntryPayload::Membership(members) => Payload::Membership(membership(&members)),
    };
    LogEntry {
        id: Some(log_id(&entry.log_id)),
        payload: Some(payload),
    }
}

fn read_entry(entry: LogEntry) -> Result<Entry, Status> {
    let payload = match entry
        .payload
        .ok_or_else(|| lacks("a log entry's payload"))?
    {
        Payload::Blank(Blank {}) => EntryPayload::Blank,
        Payload::Command(bytes) => EntryPayload::Normal(Command::from_encoded(bytes)),
        Payload::Membership(members) => EntryPayload::Membership(read_membership(members)?),
    };
    Ok(Entry {
        log_id: read_log_id(entry.id.ok_or_else(|| lacks("a log entry's id"))?)?,
        payload,
    })
}

/// Copies the command of a forwarded write into an allocation of its own. `sent` is a slice of the
/// call's read buffer, which has at least 8 KiB, and the log would keep that whole buffer alive for
/// a long time. Commands in a stream of appends need no copy, because they fill their buffer
/// densely.
pub(crate) fn read_command(sent: Bytes) -> Command {
    Command::from_encoded(Bytes::copy_from_slice(&sent))
}

pub(crate) fn append(group: u32, request: AppendEntriesRequest<Types>) -> AppendRequest {
    AppendRequest {
        group,
        vote: Some(vote(&request.vote)),
        previous: log_ids(request.prev_log_id.as_ref()),
        entries: request.entries.into_iter().map(entry).collect(),
        committed: log_ids(request.leader_commit.as_ref()),
    }
}

/// Decodes an append. Rejects two kinds of invalid append that nodes up to version 0.1.1 can send
/// because of races in openraft:
///
/// - Entries are missing, because they were purged before the leader read them (openraft#1795).
/// - An old leader reports a later leader's entry as committed (openraft#2245).
pub(crate) fn read_append(request: AppendRequest) -> Result<AppendEntriesRequest<Types>, Status> {
    let read = AppendEntriesRequest::<Types> {
        vote: read_vote(request.vote)?,
        prev_log_id: read_log_ids(request.previous)?,
        entries: request
            .entries
            .into_iter()
            .map(read_entry)
            .collect::<Result<_, _>>()?,
        leader_commit: read_log_ids(request.committed)?,
    };
    let first = read.prev_log_id.map_or(0, |id| id.index + 1);
    let mut expected = (first..).zip(&read.entries);
    if expected.any(|(index, entry)| entry.log_id.index != index) {
        return Err(Status::invalid_argument("an append lacks log entries"));
    }
    let leader = read.vote.leader_id;
    if read.leader_commit.is_some_and(|id| id.leader_id > leader) {
        return Err(Status::invalid_argument(
            "an append from an old leader refers to an entry that a later leader committed",
        ));
    }
    Ok(read)
}

/// Encodes the reply to one append of a stream.
pub(crate) fn streamed(result: AppendResult<Types>) -> AppendReply {
    let outcome = match result {
        Ok(last) => Outcome::Matching(Matching {
            last: log_ids(last.as_ref()),
        }),
        // The hint is not sent. Without it, the leader finds the matching entry by binary search.
        Err(AppendError::Conflict {
            log_id: previous,
            hint: _,
        }) => Outcome::Conflict(Conflict {
            previous: Some(log_id(&previous)),
        }),
        Err(AppendError::HigherVote(higher)) => Outcome::HigherVote(vote(&higher)),
    };
    AppendReply {
        outcome: Some(outcome),
    }
}

pub(crate) fn read_streamed(reply: AppendReply) -> Result<AppendResult<Types>, Status> {
    match reply.outcome.ok_or_else(|| lacks("an append's outcome"))? {
        Outcome::Matching(Matching { last }) => Ok(Ok(read_log_ids(last)?)),
        Outcome::Conflict(Conflict { previous }) => {
            let previous = previous.ok_or_else(|| lacks("the entry that conflicts"))?;
            Ok(Err(AppendError::Conflict {
                log_id: read_log_id(previous)?,
                hint: None,
            }))
        }
        Outcome::HigherVote(higher) => Ok(Err(AppendError::HigherVote(read_vote(Some(higher))?))),
    }
}

pub(super) fn snapshot_head(group: u32, by: &Vote, meta: &SnapshotMeta) -> SnapshotHead {
    SnapshotHead {
        group,
        vote: Some(vote(by)),
        last_log: log_ids(meta.last_log_id.as_ref()),
        membership_log: log_ids(meta.last_membership.log_id().as_ref()),
        membership: Some(membership(meta.last_membership.membership())),
    }
}

pub(crate) fn read_snapshot_head(head: SnapshotHead) -> Result<(Vote, SnapshotMeta), Status> {
    let members = head.membership.ok_or_else(|| lacks("a membership"))?;
    let members = read_membership(members)?;
    let meta = SnapshotMeta {
        last_log_id: read_log_ids(head.last_log)?,
        last_membership: StoredMembership::new(read_log_ids(head.membership_log)?, members),
    };
    Ok((read_vote(head.vote)?, meta))
}

pub(super) fn transfer(group: u32, request: &RaftTransfer<Types>) -> TransferLeaderRequest {
    TransferLeaderRequest {
        group,
        from: Some(vote(request.from_leader())),
        to: *request.to_node_id(),
        last_log: log_ids(request.last_log_id()),
    }
}

pub(crate) fn read_transfer(request: TransferLeaderRequest) -> Result<RaftTransfer<Types>, Status> {
    let last_log = read_log_ids(request.last_log)?;
    Ok(RaftTransfer::new(
        read_vote(request.from)?,
        request.to,
        last_log,
    ))
}

#[cfg(test)]
mod tests {
    use ferry_base::proto::raft::ProposeRequest;
    use http_body_util::Full;
    use prost::Message as _;
    use tonic::{Streaming, codec::Codec as _};
    use tonic_prost::ProstCodec;

    use super::*;
    use crate::tests::{create, log_id};

    /// Returns the capacity of the allocation behind `bytes`, which must not be shared.
    fn held(bytes: Bytes) -> usize {
        bytes.try_into_mut().expect("nothing else does").capacity()
    }

    #[tokio::test]
    async fn a_small_write_that_another_node_sent_keeps_no_more_memory_than_its_own() {
        let command = create(&[("a", "1")]).encoded().clone();
        let length = command.len();
        let message = ProposeRequest {
            command,
            ..ProposeRequest::default()
        }
        .encode_to_vec();
        let size = u32::try_from(message.len()).unwrap().to_be_bytes();
        let body = Full::new(Bytes::from([&[0][..], &size, &message].concat()));
        // Decode the call as tonic's server does.
        let decoder = ProstCodec::<(), ProposeRequest>::default().decoder();
        let mut call = Streaming::new_request(decoder, body, None, None);
        let came = call.message().await.unwrap().unwrap().command;
        drop(call);
        let kept = read_command(came.clone()).encoded().clone();
        assert_eq!(held(kept), length);
        assert!(held(came) > 4 << 10, "it needs no copy any more");
    }

    /// Encodes and decodes an append from the leader of term 1, whose `entries` follow entry 3.
    fn arrived(entries: &[u64], committed: LogId) -> Result<AppendEntriesRequest<Types>, Status> {
        let entries = entries.iter().map(|index| Entry {
            log_id: log_id(*index),
            payload: EntryPayload::Blank,
        });
        let sent = AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(3)),
            entries: entries.collect(),
            leader_commit: Some(committed),
        };
        read_append(append(0, sent))
    }

    #[test]
    fn an_append_that_would_leave_a_gap_in_the_log_is_refused() {
        assert!(arrived(&[4, 5], log_id(3)).is_ok());
        assert!(arrived(&[5], log_id(3)).is_err());
        assert!(arrived(&[4, 6], log_id(3)).is_err());
    }

    #[test]
    fn an_old_leader_does_not_tell_what_a_later_one_has_committed() {
        let mut later = log_id(4);
        later.leader_id.term += 1;
        assert!(arrived(&[4], log_id(4)).is_ok());
        assert!(arrived(&[4], later).is_err());
    }
}
