//! How one answer to a batch becomes one part for each entry.

use super::BatchError;

/// An upstream's answer to a batch.
///
/// If it does not divide into exactly one part for each request, every caller gets an
/// error: nobody ever gets the whole answer, or a neighbour's part. A single entry may get
/// an error of its own in place of its part, which does not affect its neighbours.
pub trait Split<E> {
    /// What one caller gets.
    type Part;

    /// Whether the time until this answer shows how long batches take. A refusal may come at once.
    fn measures_work(&self) -> bool {
        true
    }

    /// Divides the answer into its parts, in the order of the batch's requests.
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

/// An answer of which every caller gets a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicate<T>(
    /// What each caller gets.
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
