//! A worker for `--frames` that answers each item with its bytes, a whole buffer at a time.

use dc_items::frame::{self, ItemByteQueue, ItemFrame};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;

pub fn run() -> io::Result<()> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let (mut scratch, mut items, mut answers) = (vec![0; 64 << 10], ItemByteQueue::default(), Vec::new());
    while let count @ 1.. = input.read(&mut scratch)? {
        items.push(&scratch[..count]);
        while let Some(item) = ItemFrame::parse_first(items.front(), usize::MAX).map_err(io::Error::other)? {
            frame::write_frame(&mut answers, frame::ANSWER_KIND, item.number, item.bytes);
            items.take(item.size());
        }
        output.write_all(&answers)?;
        answers.clear();
    }
    Ok(())
}
