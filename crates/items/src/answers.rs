//! Matches a worker's output with its outstanding items.

use crate::frame::{self, Buffer, Frame, Malformed, put};
use crate::run::measure;
use crate::worker::Process;
use crate::{Format, ITEM_BYTES_MAX};

/// A protocol violation in a worker's output.
pub(crate) enum Wrong {
    /// The worker wrote this many more lines than it has items.
    Lines(u64),
    /// The worker answered an item that is not outstanding.
    Answer(u64),
    Malformed(Malformed),
}

/// Forwards the complete answers and notes in a worker's output to the dispatcher.
pub(crate) fn take_answers(
    format: Format,
    id: u32,
    output: &mut Buffer,
    process: &mut Process,
    to_hub: &mut Vec<u8>,
) -> Result<(), Wrong> {
    loop {
        let (first, whole) = match format {
            Format::Lines => (process.next_owed().unwrap_or(0), output.lines().map_err(Wrong::Malformed)?),
            Format::Frames => match Frame::front(output.front(), ITEM_BYTES_MAX).map_err(Wrong::Malformed)? {
                None => return Ok(()),
                Some(frame) if frame.kind == frame::ANSWER => (frame.number, output.front().len()),
                Some(frame) if frame.kind == frame::NOTE => {
                    put(to_hub, frame::NOTE, id.into(), frame.bytes);
                    output.take(frame.size());
                    continue;
                }
                Some(frame) => return Err(Wrong::Malformed(Malformed::Kind(frame.kind))),
            },
        };
        let (mut left, _) = measure(format, &output.front()[..whole], frame::ANSWER, first, u64::MAX);
        if left == 0 {
            return Ok(());
        }
        if format == Format::Lines && left > process.owes() {
            return Err(Wrong::Lines(left));
        }
        let mut next = first;
        while left > 0 {
            let first = process.next_owed().filter(|_| format == Format::Lines).unwrap_or(next);
            let count = process.settle(first, left);
            if count == 0 {
                return Err(Wrong::Answer(first));
            }
            let (_, length) = measure(format, output.front(), frame::ANSWER, first, count);
            put(to_hub, frame::ANSWERS, first, output.take(length));
            (left, next) = (left - count, first + count);
        }
    }
}
