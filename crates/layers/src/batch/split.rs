//! Splits the reply to a batch into one part for each request. The response type of the service
//! below a `BatchLayer` must implement [`Split`].

use super::BatchError;

/// An upstream's reply to a batch.
///
/// If the reply does not split into exactly one part for each request, every caller gets an error:
/// no caller ever gets the whole reply, or another caller's part. A single request may get an error
/// in place of its part, which does not affect the other requests.
pub trait Split<E> {
    /// The part of the reply that one caller gets.
    type Part;

    /// Returns whether this reply's latency shows how long batches take. The latency of a rejection
    /// does not, since a rejection may arrive at once.
    fn measures_work(&self) -> bool {
        true
    }

    /// Splits the reply into its parts, in the order of the batch's requests.
    ///
    /// # Errors
    /// [`BatchError::Unsplittable`] if there are not exactly `requests` parts.
    fn split(
        self,
        requests: usize,
    ) -> Result<impl Iterator<Item = Result<Self::Part, BatchError<E>>> + Send, BatchError<E>>;
}

/// One part for each request, by position.
impl<T: Send, E> Split<E> for Vec<T> {
    type Part = T;

    fn split(
        self,
        requests: usize,
    ) -> Result<impl Iterator<Item = Result<T, BatchError<E>>> + Send, BatchError<E>> {
        if self.len() == requests {
            Ok(self.into_iter().map(Ok))
        } else {
            Err(BatchError::Unsplittable {
                entries: requests,
                parts: self.len(),
            })
        }
    }
}

/// A reply of which every caller gets a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicate<T>(
    /// The value that each caller gets.
    pub T,
);

impl<T: Clone + Send, E> Split<E> for Replicate<T> {
    type Part = T;

    fn split(
        self,
        requests: usize,
    ) -> Result<impl Iterator<Item = Result<T, BatchError<E>>> + Send, BatchError<E>> {
        Ok(std::iter::repeat_n(self.0, requests).map(Ok))
    }
}
