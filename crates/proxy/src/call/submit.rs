//! [`Submit`], the interface through which the dispatcher hands calls to the batching pipeline.

use bytes::Bytes;
use ferry_layers::batch::BatchError;
use tonic::Status;

use super::Call;

/// A stage of the pipeline that accepts calls for batching.
pub trait Submit: Send + Sync + 'static {
    /// Resolves to the message of the reply.
    type Answer: Future<Output = Result<Bytes, BatchError<Status>>> + Send + 'static;

    /// Submits a call. Dropping the returned future signals that the caller has left.
    fn submit(&self, call: Call) -> Self::Answer;
}
