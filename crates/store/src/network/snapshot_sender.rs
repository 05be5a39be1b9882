//! Helps `raft_network` send a snapshot to a peer: reads the file in pieces, and handles a failed
//! transfer.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::BytesMut;
use ferry_base::{
    proto::raft::{SnapshotPiece, snapshot_piece::Piece},
    telemetry::LogLimit,
};
use ferry_layers::internal::lock;
use futures_util::{Stream, stream};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{peers::never_sent, transport_error::transport_error};
use crate::{snapshot, state::StateStore, state_machine};

/// The bytes of a snapshot that are read and sent in one message.
const PIECE_BYTES: usize = 1 << 20;
/// The minimum interval between two warnings about the same node. Failures can repeat quickly,
/// because openraft resends the snapshot after a backoff of only two heartbeats.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Handles a group's failed snapshot transfers. Holds the rate limit of the warnings for each
/// receiving node.
#[derive(Clone, Default)]
pub(super) struct FailedSnapshots(Arc<Mutex<BTreeMap<u64, LogLimit>>>);

impl FailedSnapshots {
    /// Handles a failure to send a snapshot of `group` to `node`. If the node reports that the
    /// snapshot is damaged, checks the local file of `store`. Otherwise logs a warning, unless the
    /// call never reached the node.
    pub(super) async fn on_failure(
        &self,
        group: u32,
        node: u64,
        status: &Status,
        store: Option<Arc<StateStore>>,
    ) {
        match (status.code(), store) {
            (Code::DataLoss, Some(store)) => repair(group, node, store, status).await,
            // A node that is unreachable or rejects calls is reported elsewhere.
            _ if never_sent(status) => {}
            _ => self.tell(group, node, status),
        }
    }

    fn tell(&self, group: u32, node: u64, status: &Status) {
        let mut told = lock(&self.0);
        let told = told.entry(node).or_default();
        if let Some(times) = told.count(1, Instant::now(), LOG_EVERY) {
            let answered = || format!("says: {}", status.message());
            let why = transport_error(status, "").unwrap_or_else(answered);
            tracing::warn!(
                group,
                node,
                times,
                "a snapshot did not arrive and is sent again from the beginning: node {node} {why}"
            );
        }
    }
}

/// Verifies the local snapshot after a peer has rejected it as damaged. Replaces a file that is
/// damaged here too, which would otherwise be resent forever.
async fn repair(group: u32, node: u64, store: Arc<StateStore>, refused: &Status) {
    match state_machine::blocking(move || snapshot::repair(&store)).await {
        Ok(true) => tracing::info!(group, "the snapshot was damaged; a new one was made"),
        Ok(false) => tracing::warn!(
            group,
            node,
            "node {node} refused a snapshot that is intact here: {}; check that node's disk and \
             memory",
            refused.message()
        ),
        Err(error) => tracing::error!(group, "no snapshot can be made: {error}"),
    }
}

/// Returns a stream of a snapshot's pieces, which `read_at` reads on a blocking thread. After a
/// read error, the last piece carries that error, because the receiver would take a plain end of
/// the stream for the end of the file.
pub(super) fn pieces<F>(read_at: F) -> impl Stream<Item = SnapshotPiece> + Send + 'static
where
    F: Fn(&mut [u8], u64) -> io::Result<usize> + Send + Sync + 'static,
{
    stream::unfold(Some((Arc::new(read_at), 0)), async |next| {
        let (read_at, offset) = next?;
        let reading = Arc::clone(&read_at);
        let read = state_machine::blocking(move || {
            let mut piece = BytesMut::zeroed(PIECE_BYTES);
            let len = reading(&mut piece, offset)?;
            piece.truncate(len);
            Ok(piece.freeze())
        });
        let (piece, next) = match read.await {
            Ok(bytes) if bytes.is_empty() => return None,
            Ok(bytes) => {
                let next = offset + bytes.len() as u64;
                (Piece::Bytes(bytes), Some((read_at, next)))
            }
            Err(error) => {
                tracing::error!("a snapshot cannot be read to be sent: {error}");
                (Piece::Fault(error.to_string()), None)
            }
        };
        Some((SnapshotPiece { piece: Some(piece) }, next))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn a_snapshot_that_cannot_be_read_on_ends_with_its_fault() {
        let read_at = |bytes: &mut [u8], offset| match offset {
            0 => {
                bytes.fill(1);
                Ok(bytes.len())
            }
            _ => Err(io::Error::other("the disk fails")),
        };
        let sent: Vec<_> = pieces(read_at)
            .map(|sent| sent.piece.unwrap())
            .collect()
            .await;
        let [Piece::Bytes(bytes), Piece::Fault(fault)] = &sent[..] else {
            panic!("{} pieces", sent.len());
        };
        assert_eq!(bytes.len(), PIECE_BYTES);
        assert!(fault.contains("the disk fails"), "{fault}");
    }
}
