//! Matches a worker's output with its outstanding items.

use crate::batch::measure_items;
use crate::frame::{self, ItemByteQueue, ItemFrame, ItemProtocolError, write_frame};
use crate::worker::ItemWorkerProcess;
use crate::{ITEM_BYTES_MAX, ItemFormat};

/// A protocol violation in a worker's output.
pub(crate) enum WorkerOutputError {
    /// The worker wrote this many more lines than it has items.
    ExtraLines(u64),
    /// The worker answered an item that is not outstanding.
    UnexpectedAnswer(u64),
    Malformed(ItemProtocolError),
}

/// Forwards the complete answers in a worker's output, and its notes to the calling program, to dcrun's dispatcher.
/// Lines have no numbers, so they are held until the worker has as many as it has items: after a missing line all later
/// ones would belong to other items.
pub(crate) fn forward_answers(
    format: ItemFormat,
    id: u32,
    output: &mut ItemByteQueue,
    process: &mut ItemWorkerProcess,
    to_dispatcher: &mut Vec<u8>,
) -> Result<(), WorkerOutputError> {
    loop {
        let (first, whole) = match format {
            ItemFormat::Lines => (
                process.next_outstanding().unwrap_or(0),
                output.complete_lines_len().map_err(WorkerOutputError::Malformed)?,
            ),
            ItemFormat::Frames => match ItemFrame::parse_first(output.front(), ITEM_BYTES_MAX)
                .map_err(WorkerOutputError::Malformed)?
            {
                None => return Ok(()),
                Some(frame) if frame.kind == frame::ANSWER_KIND => (frame.number, output.front().len()),
                Some(frame) if frame.kind == frame::NOTE_KIND => {
                    write_frame(to_dispatcher, frame::NOTE_KIND, id.into(), frame.bytes);
                    output.take(frame.size());
                    continue;
                }
                Some(frame) => return Err(WorkerOutputError::Malformed(ItemProtocolError::Kind(frame.kind))),
            },
        };
        let (mut left, _) =
            measure_items(format, &output.front()[..whole], frame::ANSWER_KIND, first, u64::MAX);
        if left == 0 {
            return Ok(());
        }
        if format == ItemFormat::Lines && left > process.outstanding_count() {
            return Err(WorkerOutputError::ExtraLines(left));
        }
        let mut next = first;
        while left > 0 {
            let first = process.next_outstanding().filter(|_| format == ItemFormat::Lines).unwrap_or(next);
            let count = process.mark_answered(first, left);
            if count == 0 {
                return Err(WorkerOutputError::UnexpectedAnswer(first));
            }
            let (_, length) = measure_items(format, output.front(), frame::ANSWER_KIND, first, count);
            let frames =
                if format == ItemFormat::Lines { &mut process.held.frames } else { &mut *to_dispatcher };
            write_frame(frames, frame::ANSWERS_KIND, first, output.take(length));
            (left, next) = (left - count, first + count);
        }
        if format == ItemFormat::Frames || process.outstanding_count() == 0 {
            process.held.release(to_dispatcher);
        }
    }
}
