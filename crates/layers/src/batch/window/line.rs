//! The double-ended queue in which a window keeps its entries. Its memory follows its length.
//!
//! A `VecDeque` doubles its capacity, and in time touches its whole ring, so a long backlog would
//! use up to three times the memory that it needs. A `Line` grows and shrinks in chunks instead.

use std::collections::VecDeque;

const CHUNK_ITEMS: usize = 512;

#[derive(Debug)]
pub(crate) struct Line<T> {
    /// The front chunk, which is empty only if the whole line is. Most lines have no other chunk.
    first: VecDeque<T>,
    /// The further chunks, none of which is empty.
    rest: VecDeque<VecDeque<T>>,
    len: usize,
}

impl<T> Default for Line<T> {
    fn default() -> Self {
        Self {
            first: VecDeque::new(),
            rest: VecDeque::new(),
            len: 0,
        }
    }
}

impl<T> Line<T> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn capacity(&self) -> usize {
        self.first.capacity() + self.rest.iter().map(VecDeque::capacity).sum::<usize>()
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.first.front()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.first.iter().chain(self.rest.iter().flatten())
    }

    pub(crate) fn into_items(self) -> impl Iterator<Item = T> {
        self.first
            .into_iter()
            .chain(self.rest.into_iter().flatten())
    }

    fn last_chunk(&mut self) -> &mut VecDeque<T> {
        self.rest.back_mut().unwrap_or(&mut self.first)
    }

    #[inline]
    pub(crate) fn push_back(&mut self, item: T) {
        if self.last_chunk().len() >= CHUNK_ITEMS {
            self.rest.push_back(VecDeque::with_capacity(CHUNK_ITEMS));
        }
        self.len += 1;
        self.last_chunk().push_back(item);
    }

    pub(crate) fn push_front(&mut self, item: T) {
        self.len += 1;
        self.first.push_front(item);
    }

    #[inline]
    pub(crate) fn pop_front(&mut self) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        if self.first.len() == 1
            && let Some(next) = self.rest.pop_front()
        {
            return std::mem::replace(&mut self.first, next).pop_front();
        }
        self.first.pop_front()
    }

    pub(crate) fn pop_front_if(&mut self, is_taken: impl FnOnce(&T) -> bool) -> Option<T> {
        is_taken(self.front()?).then(|| self.pop_front())?
    }

    /// Removes and returns all but the first `len` items.
    pub(crate) fn split_off(&mut self, len: usize) -> Self {
        let mut last = Self::default();
        while self.len > len
            && let Some(item) = self.last_chunk().pop_back()
        {
            self.len -= 1;
            self.rest.pop_back_if(|chunk| chunk.is_empty());
            last.push_front(item);
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_behaves_as_a_deque_with_little_spare_room() {
        let (mut line, mut model) = (Line::default(), VecDeque::new());
        let mut rng = fastrand::Rng::with_seed(1);
        for round in 0..400 {
            let (action, count) = (rng.u8(..5), rng.usize(..3 * CHUNK_ITEMS));
            match action {
                0 | 1 => (0..count).for_each(|n| {
                    line.push_back((round, n));
                    model.push_back((round, n));
                }),
                2 => (0..count).for_each(|_| assert_eq!(line.pop_front(), model.pop_front())),
                3 => {
                    line.push_front((round, 0));
                    model.push_front((round, 0));
                }
                _ => {
                    let len = model.len().saturating_sub(count);
                    assert!(line.split_off(len).into_items().eq(model.split_off(len)));
                }
            }
            assert_eq!((line.len(), line.front()), (model.len(), model.front()));
            assert!(line.iter().eq(&model));
            assert!(line.capacity() <= line.len() + 3 * CHUNK_ITEMS);
        }
    }
}
