//! What takes the calls that batch.

use bytes::Bytes;
use ferry_layers::batch::BatchError;
use tonic::Status;

use super::Call;

/// Where calls that can batch are submitted.
pub trait Submit: Send + Sync + 'static {
    /// Resolves to the message of the reply.
    type Answer: Future<Output = Result<Bytes, BatchError<Status>>> + Send + 'static;

    /// Takes a call. Dropping the answer means that the caller has left.
    fn submit(&self, call: Call) -> Self::Answer;
}
