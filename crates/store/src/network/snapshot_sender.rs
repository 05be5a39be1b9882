//! A snapshot on its way to a peer: its pieces, and what happens if it does not arrive.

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
use ferry_layers::lock::lock;
use futures_util::{Stream, stream};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{peers::never_sent, transport_error::transport_error};
use crate::{snapshot, state::StateStore, state_machine};

/// Bytes of a snapshot that are read and sent at a time.
const PIECE_BYTES: usize = 1 << 20;
/// How often the operator is told of one node. openraft sends the snapshot again at
/// once.
const TELL_EVERY: Duration = Duration::from_secs(60);

/// What the operator has been told of a group's snapshots, by the node that they were
/// for.
#[derive(Clone, Default)]
pub(super) struct FailedSnapshots(Arc<Mutex<BTreeMap<u64, LogLimit>>>);

impl FailedSnapshots {
    /// Deals with a snapshot of `group` that did not arrive at `node`. If the node says
    /// that it was damaged, the snapshot of `store` is checked.
    pub(super) async fn on_failure(
        &self,
        group: u32,
        node: u64,
        status: &Status,
        store: Option<Arc<StateStore>>,
    ) {
        match (status.code(), store) {
            (Code::DataLoss, Some(store)) => repair(group, node, store, status).await,
            // A node that is not reached, or refuses, is reported elsewhere.
            _ if never_sent(status) => {}
            _ => self.tell(group, node, status),
        }
    }

    fn tell(&self, group: u32, node: u64, status: &Status) {
        let mut told = lock(&self.0);
        let told = told.entry(node).or_default();
        if let Some(times) = told.count(1, Instant::now(), TELL_EVERY) {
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

/// Checks the snapshot that a peer refused as damaged. Otherwise the same file would be
/// sent again and again.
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

/// Yields what `read_at` reads, a piece at a time. If it fails, the last piece is its
/// error: a mere end would be taken for the end of the file.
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
