//! Puts answers in the order of their items.

use std::collections::BTreeMap;

/// Per worker, this many bytes of answers may wait for an earlier answer, or this many batches if answers are large.
const REORDER_BYTES_PER_WORKER: usize = 1 << 20;
const REORDER_BATCHES_PER_WORKER: usize = 16;
/// The memory overhead of holding a batch, in bytes.
const BATCH_OVERHEAD_BYTES: usize = 96;

#[derive(Default, Debug)]
pub(crate) struct AnswerReorderBuffer {
    /// The number of the item whose answer is to be written next.
    pub next: u64,
    /// Later answers, keyed by first item number, with their counts.
    waiting: BTreeMap<u64, (u64, Vec<u8>)>,
    bytes: usize,
}

impl AnswerReorderBuffer {
    /// Accepts the answers to `count` items from `first` on. Appends answers to `output` in order, and holds back those
    /// that wait for an earlier one.
    pub fn push_answers(&mut self, first: u64, count: u64, answers: &[u8], output: &mut Vec<u8>) {
        if first != self.next {
            self.bytes += BATCH_OVERHEAD_BYTES + answers.len();
            self.waiting.insert(first, (count, answers.to_vec()));
            return;
        }
        output.extend_from_slice(answers);
        self.next += count;
        while let Some((count, answers)) = self.waiting.remove(&self.next) {
            output.extend_from_slice(&answers);
            self.bytes -= BATCH_OVERHEAD_BYTES + answers.len();
            self.next += count;
        }
    }

    pub fn is_full(&self, workers: usize, bytes_max: usize) -> bool {
        self.bytes >= bytes_max
            || (self.bytes >= REORDER_BYTES_PER_WORKER * workers
                && self.waiting.len() >= REORDER_BATCHES_PER_WORKER * workers)
    }
}
