//! Reads a file of bgzip from any place. Such a file is a series of small gzip members, each of which states its length.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The length of a member's header, and of the length of its text, with which it ends.
const HEADER_BYTES: usize = 18;
const LENGTH_BYTES: usize = 4;

#[derive(Clone, Copy, Default)]
struct BlockStart {
    in_file: u64,
    in_text: u64,
}

pub(super) struct BgzipReader<'a> {
    file: &'a File,
    /// The start of each block, and last the end of the file.
    starts: Vec<BlockStart>,
    position: u64,
    decoder: Option<flate2::bufread::MultiGzDecoder<BufReader<&'a File>>>,
}

impl<'a> BgzipReader<'a> {
    /// Returns `None` unless the whole file consists of bgzip's blocks.
    pub fn open(file: &'a File, file_bytes: u64) -> Option<Self> {
        let mut next = BlockStart::default();
        let mut starts = vec![next];
        while next.in_file < file_bytes {
            let mut header = [0; HEADER_BYTES];
            file.read_exact_at(&mut header, next.in_file).ok()?;
            let [0x1f, 0x8b, 8, 4, .., 6, 0, b'B', b'C', 2, 0, low, high] = header else { return None };
            let block_bytes = u64::from(u16::from_le_bytes([low, high])) + 1;
            next.in_file += block_bytes.max(HEADER_BYTES as u64);
            let mut length = [0; LENGTH_BYTES];
            file.read_exact_at(&mut length, next.in_file - LENGTH_BYTES as u64).ok()?;
            next.in_text += u64::from(u32::from_le_bytes(length));
            starts.push(next);
        }
        if next.in_text == 0 {
            return None;
        }
        Some(Self { file, starts, position: 0, decoder: None })
    }

    pub fn text_bytes(&self) -> u64 {
        self.starts[self.starts.len() - 1].in_text
    }

    /// The blocks that hold a part of the text, and the bytes of text in them before that part. Blocks that claim to be
    /// empty are included at both ends, so that the parts of a text together have every checksum verified.
    pub fn blocks_of(&self, text: Range<u64>) -> (Range<u64>, u64) {
        let first =
            self.starts[self.starts.partition_point(|start| start.in_text < text.start).saturating_sub(1)];
        let after = self.starts.partition_point(|start| start.in_text <= text.end).min(self.starts.len() - 1);
        (first.in_file..self.starts[after].in_file, text.start - first.in_text)
    }
}

impl Read for BgzipReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut decoder = match self.decoder.take() {
            Some(decoder) => decoder,
            None => {
                let (blocks, before) = self.blocks_of(self.position..self.position);
                self.file.seek(SeekFrom::Start(blocks.start))?;
                let mut decoder = flate2::bufread::MultiGzDecoder::new(BufReader::new(self.file));
                io::copy(&mut decoder.by_ref().take(before), &mut io::sink())?;
                decoder
            }
        };
        let count = decoder.read(buffer)?;
        self.decoder = Some(decoder);
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for BgzipReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = super::records::position_after(to, self.position)?;
        self.decoder = None;
        Ok(self.position)
    }
}
