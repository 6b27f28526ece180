//! Sizes of log entries, also of those not in memory, so that a log can be truncated by its size.
//!
//! Consecutive entries are counted together in pieces. Positions are exact to within a piece, and a log of
//! many small entries costs little memory.

use std::collections::VecDeque;

/// The largest piece. A larger entry is a piece of its own.
const PIECE_BYTES: u64 = 64 << 10;

/// The sizes of a log's entries.
#[derive(Debug, Default)]
pub(super) struct EntrySizes {
    /// Oldest first, without gaps.
    pieces: VecDeque<Piece>,
}

#[derive(Debug)]
struct Piece {
    first: u64,
    last: u64,
    bytes: u64,
}

impl EntrySizes {
    /// Adds an entry at the end.
    pub(super) fn push(&mut self, index: u64, bytes: u64) {
        match self.pieces.back_mut() {
            Some(piece) if piece.bytes + bytes <= PIECE_BYTES => {
                piece.last = index;
                piece.bytes += bytes;
            }
            _ => self.pieces.push_back(Piece { first: index, last: index, bytes }),
        }
    }

    /// Frees unused memory.
    pub(super) fn shrink(&mut self) {
        self.pieces.shrink_to_fit();
    }

    /// Removes the last entry.
    pub(super) fn pop(&mut self, index: u64, bytes: u64) {
        let Some(piece) = self.pieces.back_mut().filter(|piece| piece.last == index) else { return };
        if piece.first == index {
            self.pieces.pop_back();
        } else {
            piece.last = index - 1;
            piece.bytes = piece.bytes.saturating_sub(bytes);
        }
    }

    /// Removes the entries up to and including `to`. A piece with later entries still counts in full.
    pub(super) fn cut(&mut self, to: u64) {
        while self.pieces.front().is_some_and(|piece| piece.last <= to) {
            self.pieces.pop_front();
        }
    }

    /// Truncating the log up to this index leaves at most `bytes_max`; 0 if the whole log fits.
    pub(super) fn truncation_index(&self, bytes_max: u64) -> u64 {
        let mut bytes = 0u64;
        let fits = |piece: &&Piece| {
            bytes = bytes.saturating_add(piece.bytes);
            bytes <= bytes_max
        };
        let kept = self.pieces.iter().rev().take_while(fits).count();
        self.pieces.len().checked_sub(kept + 1).map_or(0, |last| self.pieces[last].last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(sizes: &[u64]) -> EntrySizes {
        let mut log = EntrySizes::default();
        (1..).zip(sizes).for_each(|(index, bytes)| log.push(index, *bytes));
        log
    }

    #[test]
    fn large_entries_are_counted_one_by_one() {
        let mut log = of(&[PIECE_BYTES; 10]);
        assert_eq!(log.truncation_index(3 * PIECE_BYTES), 7);
        assert_eq!(log.truncation_index(3 * PIECE_BYTES - 1), 8);
        assert_eq!(log.truncation_index(0), 10);
        assert_eq!(log.truncation_index(10 * PIECE_BYTES), 0);
        log.cut(8);
        assert_eq!((log.truncation_index(PIECE_BYTES), log.truncation_index(2 * PIECE_BYTES)), (9, 0));
        log.pop(10, PIECE_BYTES);
        assert_eq!((log.truncation_index(0), log.truncation_index(PIECE_BYTES)), (9, 0));
    }

    #[test]
    fn small_entries_are_counted_together_and_never_too_few() {
        let sizes = [PIECE_BYTES / 8; 80];
        let log = of(&sizes);
        assert_eq!(log.pieces.len(), 10);
        for bytes_max in [0, PIECE_BYTES / 2, PIECE_BYTES, 4 * PIECE_BYTES + 1, 9 * PIECE_BYTES] {
            let end = log.truncation_index(bytes_max) as usize;
            let rest: u64 = sizes[end..].iter().sum();
            assert!(rest <= bytes_max && rest + PIECE_BYTES > bytes_max, "{bytes_max}: {end}");
        }
    }

    #[test]
    fn rewritten_entries_count_once() {
        let mut log = of(&[1_000; 50]);
        (31..=50).rev().for_each(|index| log.pop(index, 1_000));
        (31..=50).for_each(|index| log.push(index, 1_000));
        assert_eq!(log.truncation_index(50_000), 0);
        assert_eq!(log.truncation_index(49_999), 50);
    }
}
