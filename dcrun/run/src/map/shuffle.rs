//! Prints the input of one of `--reducers`: its part of each mapper's sorted file, merged.
//!
//! The files never change once the reducers start, so each reducer finds the same bounds by itself. With a partitioner
//! lines begin with their reducer's number, in five digits and a tab. Otherwise the bounds are keys that divide the bytes
//! evenly, so the reducers' inputs in their order are the sorted whole.

use super::sorted_files::{SortedFiles, SortedRange};
use dc_model::SubtaskId;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::ops::Range;
use std::process::ExitCode;

/// The first argument that makes dcrun act as this program.
pub const SHUFFLE_ROLE_ARG: &str = "--dc-shuffle";
const SAMPLES_PER_REDUCER: u64 = 200;
const SAMPLES_MAX: u64 = 20_000;
const PARTITION_PREFIX_BYTES: usize = 6;
/// The memory for reading all files, and the limits of one file's share.
const READ_BYTES: usize = 64 << 20;
const READ_BYTES_RANGE: (usize, usize) = (4 << 10, 256 << 10);

struct Shuffle {
    source: SortedFiles,
    /// Each mapper, and the length of its file.
    files: Vec<(SubtaskId, u64)>,
    reducers: u64,
    sorts_lines: bool,
    is_partitioned: bool,
}

/// The arguments are DIRECTORY MAPPERS REDUCERS REDUCER key|line ranges|partitions [SCHEDULER]. With the last one the
/// files are on the mappers' nodes.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let run = || {
        let (args, usage) = (args.collect::<Vec<_>>(), || io::Error::other("dcrun starts this by itself"));
        let [directory, mappers, reducers, reducer, sort, bounds, scheduler @ ..] = &args[..] else {
            return Err(usage());
        };
        let number = |word: &OsString| word.to_str().and_then(|it| it.parse::<u64>().ok()).ok_or_else(usage);
        let mappers = number(mappers)? as u32;
        let source = match scheduler.first() {
            Some(address) => {
                let own = SubtaskId(mappers + number(reducer)? as u32);
                SortedFiles::on_nodes(directory.as_ref(), &address.to_string_lossy(), own)?
            }
            None => SortedFiles::Shared(directory.into()),
        };
        let mut files = Vec::new();
        for mapper in (0..mappers).map(SubtaskId) {
            files.push((mapper, source.length(mapper)?));
        }
        let shuffle = Shuffle {
            source,
            files,
            reducers: number(reducers)?.max(1),
            sorts_lines: sort == "line",
            is_partitioned: bounds == "partitions",
        };
        let mut out = BufWriter::with_capacity(READ_BYTES_RANGE.1, io::stdout().lock());
        shuffle.write_input(number(reducer)?, &mut out).and_then(|()| out.flush())
    };
    match run() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            dc_cli::print_error_line("dcrun", &format!("cannot read the mappers' output: {error}"));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

impl Shuffle {
    /// The first key of a reducer; `None` if it is beyond all lines.
    fn first_key(&self, reducer: u64, samples: &[Vec<u8>]) -> Option<Vec<u8>> {
        match reducer {
            0 => Some(Vec::new()),
            _ if self.is_partitioned => Some(format!("{reducer:05}").into_bytes()),
            _ => samples.get((samples.len() as u64 * reducer / self.reducers) as usize).cloned(),
        }
    }

    /// The keys at evenly spaced bytes of all files, sorted.
    fn sample_keys(&self) -> io::Result<Vec<Vec<u8>>> {
        let total: u64 = self.files.iter().map(|it| it.1).sum();
        let step = (total / (SAMPLES_PER_REDUCER * self.reducers).min(SAMPLES_MAX)).max(1);
        let mut keys = Vec::new();
        for (number, (mapper, length)) in (1..).zip(&self.files) {
            // Small files must not all be sampled at their start.
            let first = ((u128::from(0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(number)) * u128::from(step))
                >> 64) as u64;
            let mut file = BufReader::new(self.source.reader(*mapper, 0..*length));
            for offset in (first..*length).step_by(step as usize) {
                keys.extend(line_from(&mut file, offset)?.1.map(|line| bound_of(&line).to_vec()));
            }
        }
        keys.sort_unstable();
        Ok(keys)
    }

    fn write_input(&self, reducer: u64, out: &mut impl Write) -> io::Result<()> {
        let samples = if self.is_partitioned { Vec::new() } else { self.sample_keys()? };
        let [first, end] = [reducer, reducer + 1].map(|it| self.first_key(it, &samples));
        let share = (READ_BYTES / self.files.len().max(1)).clamp(READ_BYTES_RANGE.0, READ_BYTES_RANGE.1);
        let (mut readers, mut heads) = (Vec::new(), BinaryHeap::new());
        for (number, (mapper, length)) in self.files.iter().enumerate() {
            let mut file = BufReader::new(self.source.reader(*mapper, 0..*length));
            let range = offset_of(&mut file, *length, first.as_deref())?
                ..offset_of(&mut file, *length, end.as_deref())?;
            readers.push(BufReader::with_capacity(share, self.source.reader(*mapper, range)));
            let mut head = FirstLine { line: Vec::new(), compared: 0..0, file: number };
            if self.read_next(&mut readers[number], &mut head)? {
                heads.push(Reverse(head));
            }
        }
        while let Some(mut least) = heads.peek_mut() {
            let Reverse(head) = &mut *least;
            out.write_all(&head.line[head.compared.start..])?;
            if !self.read_next(&mut readers[head.file], head)? {
                PeekMut::pop(least);
            }
        }
        Ok(())
    }

    fn read_next(&self, reader: &mut impl BufRead, head: &mut FirstLine) -> io::Result<bool> {
        head.line.clear();
        let length = reader.read_until(b'\n', &mut head.line)?;
        let start = if self.is_partitioned { PARTITION_PREFIX_BYTES.min(length) } else { 0 };
        let end = match memchr::memchr(b'\t', &head.line[start..]) {
            Some(key_bytes) if !self.sorts_lines => start + key_bytes,
            _ => length.saturating_sub(1).max(start),
        };
        head.compared = start..end;
        Ok(length > 0)
    }
}

/// A line's key or partition, up to a byte that sorts before a tab. Lines are in this order whether keys or whole lines are sorted.
fn bound_of(line: &[u8]) -> &[u8] {
    &line[..line.iter().position(|byte| *byte <= b'\n').unwrap_or(line.len())]
}

/// The offset of the first line whose key is not before this one.
fn offset_of(file: &mut BufReader<SortedRange<'_>>, length: u64, key: Option<&[u8]>) -> io::Result<u64> {
    let Some(key) = key else { return Ok(length) };
    let (mut low, mut high) = (0, length);
    while low < high {
        let middle = low.midpoint(high);
        match line_from(file, middle)? {
            (start, Some(line)) if bound_of(&line) < key => low = start + 1,
            _ => high = middle,
        }
    }
    Ok(line_from(file, low.min(length))?.0)
}

/// The first line that begins at or after an offset, and where it begins.
fn line_from(file: &mut BufReader<SortedRange<'_>>, offset: u64) -> io::Result<(u64, Option<Vec<u8>>)> {
    let mut start = offset.saturating_sub(1);
    // A relative seek keeps the buffer, which spares the last steps of a search their reads.
    let position = file.stream_position()?;
    file.seek_relative(start.cast_signed() - position.cast_signed())?;
    if offset > 0 {
        start += file.skip_until(b'\n')? as u64;
    }
    let mut line = Vec::new();
    match file.read_until(b'\n', &mut line)? {
        0 => Ok((start, None)),
        _ => Ok((start, Some(line))),
    }
}

/// The next line of a file. Of equal lines that of the earlier file comes first.
struct FirstLine {
    line: Vec<u8>,
    compared: Range<usize>,
    file: usize,
}

impl Ord for FirstLine {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (&self.line[self.compared.clone()], self.file).cmp(&(&other.line[other.compared.clone()], other.file))
    }
}

impl PartialOrd for FirstLine {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for FirstLine {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for FirstLine {}
