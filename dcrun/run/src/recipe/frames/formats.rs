//! Finds the frames in the files that LAMMPS writes. Nothing here changes a frame.

use flate2::read::MultiGzDecoder;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;

const BUFFER_BYTES: usize = 256 << 10;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const XTC_MAGIC: [u8; 4] = 1995_u32.to_be_bytes();
pub(crate) const YAML_FOOTER: &str = "...\n";
const TIMESTEP_ITEM: &str = "ITEM: TIMESTEP\n";
/// The title that the recipe gives to a fix print that goes on after a restart. The step follows.
const CONTINUED_PRINT_TITLE: &str = "#continued-at-step-";

const DCD_HEADER_BYTES: usize = 276;
const DCD_FRAME_COUNT_AT: usize = 8;
const DCD_FIRST_STEP_AT: usize = 12;
const DCD_INTERVAL_AT: usize = 16;
const DCD_LAST_STEP_AT: usize = 20;
const DCD_ATOM_COUNT_AT: usize = 268;

/// The steps at which a fix print writes a line: the multiples of `every` in each run, with both of its ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PrintSchedule<'a> {
    pub every: NonZeroU64,
    pub runs: &'a [RangeInclusive<u64>],
}

impl PrintSchedule<'_> {
    /// The number of lines that were written before the restart file of a step.
    fn lines_until(&self, step: u64) -> u64 {
        let mut lines = 0;
        for run in self.runs {
            let last = step.min(*run.end());
            lines += (last / self.every + 1).saturating_sub(run.start().div_ceil(self.every.get()));
            if last == step {
                break;
            }
        }
        lines
    }
}

/// What is known of a file before it is read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Layout<'a> {
    /// Any style of dump; its first bytes tell which.
    Dump,
    Lines,
    Blocks,
    Print(PrintSchedule<'a>),
}

impl Layout<'_> {
    /// The lowest position of a frame that is written after the restart file of a step.
    pub(crate) fn position_after(&self, step: u64) -> u64 {
        match self {
            Self::Print(schedule) => schedule.lines_until(step),
            Self::Dump | Self::Lines | Self::Blocks => step.saturating_add(1),
        }
    }

    /// Whether a restart may write the frame of its own step a second time. The recipe keeps dumps from doing so.
    pub(crate) fn may_repeat_first_frame(&self) -> bool {
        matches!(self, Self::Lines | Self::Blocks)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub offset: u64,
    /// The step, or for fix print the number of the line among all that the fix writes.
    pub position: u64,
}

/// The whole frames of a file. In a compressed file the offsets are those of its content.
#[derive(Default, Debug)]
pub(crate) struct FrameIndex {
    pub header_bytes: u64,
    pub frames: Vec<Frame>,
    /// Where the last whole frame ends.
    pub whole_bytes: u64,
    pub total_bytes: u64,
    pub is_compressed: bool,
    /// Whether a compressed file lacks its end, so that nothing can be appended to it.
    pub is_unterminated: bool,
    pub is_dcd: bool,
    pub lacks_yaml_footer: bool,
}

/// The bytes of a file, decompressed. Compressed data that a kill has cut short simply ends.
pub(crate) struct Content {
    source: Box<dyn Read>,
    is_compressed: bool,
    is_unterminated: bool,
    offset: u64,
}

impl Content {
    pub(crate) fn open(path: &Path, offset: u64) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let mut magic = [0; 2];
        file.read_at(&mut magic, 0)?;
        if magic != GZIP_MAGIC {
            file.seek(SeekFrom::Start(offset))?;
            return Ok(Self { source: Box::new(file), is_compressed: false, is_unterminated: false, offset });
        }
        let source = Box::new(MultiGzDecoder::new(file));
        let mut content = Self { source, is_compressed: true, is_unterminated: false, offset: 0 };
        io::copy(&mut content.by_ref().take(offset), &mut io::sink())?;
        Ok(content)
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.source.read(buffer) {
            Ok(count) => {
                self.offset += count as u64;
                Ok(count)
            }
            Err(error) if self.is_compressed && error.kind() == ErrorKind::UnexpectedEof => {
                self.is_unterminated = true;
                Ok(0)
            }
            Err(error) => Err(error),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Format {
    /// The styles atom, custom and local.
    Items,
    Xyz,
    Yaml,
    Binary,
    Xtc,
    Dcd {
        next_step: u64,
        interval: u64,
        frame_bytes: u64,
    },
    Lines,
    Blocks,
    Print {
        next_line: u64,
    },
}

/// Reads frames. `UnexpectedEof` means a half-written frame, and `InvalidData` a format that is not known.
struct FrameReader {
    content: BufReader<Content>,
    line: Vec<u8>,
    lacks_yaml_footer: bool,
}

fn unknown_format() -> io::Error {
    ErrorKind::InvalidData.into()
}

/// The number that is the word of a line with this index.
fn number(line: &str, index: usize) -> io::Result<u64> {
    line.split_whitespace().nth(index).and_then(|word| word.parse().ok()).ok_or_else(unknown_format)
}

impl FrameReader {
    fn open(path: &Path, offset: u64) -> io::Result<Self> {
        let content = BufReader::with_capacity(BUFFER_BYTES, Content::open(path, offset)?);
        Ok(Self { content, line: Vec::new(), lacks_yaml_footer: false })
    }

    fn offset(&self) -> u64 {
        self.content.get_ref().offset - self.content.buffer().len() as u64
    }

    fn skip_lines(&mut self, count: u64) -> io::Result<()> {
        for _ in 0..count {
            self.line.clear();
            self.content.read_until(b'\n', &mut self.line)?;
            if !self.line.ends_with(b"\n") {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    fn line(&mut self) -> io::Result<&str> {
        self.skip_lines(1)?;
        str::from_utf8(&self.line).map_err(|_| unknown_format())
    }

    fn bytes<const COUNT: usize>(&mut self) -> io::Result<[u8; COUNT]> {
        let mut bytes = [0; COUNT];
        self.content.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn native_int(&mut self) -> io::Result<u64> {
        Ok(u32::from_ne_bytes(self.bytes()?).into())
    }

    fn xdr_int(&mut self) -> io::Result<u64> {
        Ok(u32::from_be_bytes(self.bytes()?).into())
    }

    fn skip_bytes(&mut self, count: u64) -> io::Result<()> {
        if io::copy(&mut self.content.by_ref().take(count), &mut io::sink())? < count {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    /// Reads up to the first frame.
    fn header(&mut self, layout: Layout) -> io::Result<Format> {
        match layout {
            Layout::Dump => self.dump_header(),
            Layout::Lines => self.skip_titles().map(|()| Format::Lines),
            Layout::Blocks => self.skip_titles().map(|()| Format::Blocks),
            Layout::Print(schedule) => {
                let Some(step) = self.line()?.strip_prefix(CONTINUED_PRINT_TITLE) else {
                    return Ok(Format::Print { next_line: 0 });
                };
                let step = number(step, 0)?;
                // The line of that step is already at the end of the part before.
                if step % schedule.every == 0 && !self.content.fill_buf()?.is_empty() {
                    self.skip_lines(1)?;
                }
                Ok(Format::Print { next_line: schedule.lines_until(step) })
            }
        }
    }

    fn skip_titles(&mut self) -> io::Result<()> {
        while self.content.fill_buf()?.first().is_some_and(|byte| !byte.is_ascii_digit()) {
            self.skip_lines(1)?;
        }
        Ok(())
    }

    fn dump_header(&mut self) -> io::Result<Format> {
        let start = self.content.fill_buf()?;
        if start.len() < 12 {
            Err(ErrorKind::UnexpectedEof.into())
        } else if start.starts_with(b"ITEM: ") {
            Ok(Format::Items)
        } else if start.starts_with(b"---\n") {
            Ok(Format::Yaml)
        } else if start.starts_with(&XTC_MAGIC) {
            Ok(Format::Xtc)
        } else if start[8..].starts_with(b"DUMP") {
            Ok(Format::Binary)
        } else if start[4..].starts_with(b"CORD") {
            let header = DcdHeader(self.bytes()?);
            let next_step = header.get(DCD_FIRST_STEP_AT);
            Ok(Format::Dcd {
                next_step,
                interval: header.get(DCD_INTERVAL_AT),
                frame_bytes: header.frame_bytes(),
            })
        } else if start[0].is_ascii_digit() {
            Ok(Format::Xyz)
        } else {
            Err(unknown_format())
        }
    }

    /// Reads one frame, and returns its position.
    fn frame(&mut self, format: &mut Format) -> io::Result<u64> {
        match format {
            Format::Items => self.items_frame(),
            Format::Xyz => self.xyz_frame(),
            Format::Yaml => self.yaml_frame(),
            Format::Binary => self.binary_frame(),
            Format::Xtc => self.xtc_frame(),
            Format::Dcd { next_step, interval, frame_bytes } => {
                self.skip_bytes(*frame_bytes)?;
                *next_step += *interval;
                Ok(*next_step - *interval)
            }
            Format::Lines => number(self.line()?, 0),
            Format::Blocks => {
                let line = self.line()?;
                let step = number(line, 0)?;
                let rows = number(line, 1)?;
                self.skip_lines(rows)?;
                Ok(step)
            }
            Format::Print { next_line } => {
                self.skip_lines(1)?;
                *next_line += 1;
                Ok(*next_line - 1)
            }
        }
    }

    fn items_frame(&mut self) -> io::Result<u64> {
        loop {
            match self.line()? {
                TIMESTEP_ITEM => break,
                "ITEM: UNITS\n" | "ITEM: TIME\n" => self.skip_lines(1)?,
                _ => return Err(unknown_format()),
            }
        }
        let step = number(self.line()?, 0)?;
        if !self.line()?.starts_with("ITEM: NUMBER OF") {
            return Err(unknown_format());
        }
        let rows = number(self.line()?, 0)?;
        if self.line()?.starts_with("ITEM: BOX BOUNDS") {
            // These are three bounds and the names of the columns.
            self.skip_lines(4)?;
        }
        self.skip_lines(rows)?;
        Ok(step)
    }

    fn xyz_frame(&mut self) -> io::Result<u64> {
        let atoms = number(self.line()?, 0)?;
        let (_, rest) = self.line()?.split_once("Timestep").ok_or_else(unknown_format)?;
        let step = number(rest.trim_start_matches([':', '=']), 0)?;
        self.skip_lines(atoms)?;
        Ok(step)
    }

    fn yaml_frame(&mut self) -> io::Result<u64> {
        let mut step = None;
        let mut atoms = None;
        loop {
            let line = self.line()?;
            match line.split_once(':') {
                Some(("timestep", _)) => step = Some(number(line, 1)?),
                Some(("natoms", _)) => atoms = Some(number(line, 1)?),
                Some(("data", _)) => break,
                _ => {}
            }
        }
        self.skip_lines(atoms.ok_or_else(unknown_format)?)?;
        // LAMMPS flushes a frame before its footer.
        self.lacks_yaml_footer = self.content.fill_buf()?.is_empty();
        if !self.lacks_yaml_footer && self.line()? != YAML_FOOTER {
            return Err(unknown_format());
        }
        step.ok_or_else(unknown_format)
    }

    fn binary_frame(&mut self) -> io::Result<u64> {
        const KNOWN_REVISION: u64 = 2;
        let name_bytes = i64::from_ne_bytes(self.bytes()?).unsigned_abs();
        self.skip_bytes(name_bytes.min(64))?;
        let endianness = self.native_int()?;
        if endianness != 1 || self.native_int()? != KNOWN_REVISION {
            return Err(unknown_format());
        }
        let step = u64::from_ne_bytes(self.bytes()?);
        let _atoms = self.bytes::<8>()?;
        let box_numbers = match self.native_int()? {
            0 => 6,
            1 => 9,
            _ => 12,
        };
        // The boundaries, the box and the number of columns follow.
        self.skip_bytes(6 * 4 + box_numbers * 8 + 4)?;
        let units_bytes = self.native_int()?;
        self.skip_bytes(units_bytes)?;
        if self.bytes()? != [0] {
            let _time = self.bytes::<8>()?;
        }
        let columns_bytes = self.native_int()?;
        self.skip_bytes(columns_bytes)?;
        for _ in 0..self.native_int()? {
            let numbers = self.native_int()?;
            self.skip_bytes(numbers * 8)?;
        }
        Ok(step)
    }

    fn xtc_frame(&mut self) -> io::Result<u64> {
        const UNCOMPRESSED_ATOMS_MAX: u64 = 9;
        if self.bytes()? != XTC_MAGIC {
            return Err(unknown_format());
        }
        let atoms = self.xdr_int()?;
        let step = self.xdr_int()?;
        // The time, the box and the number of atoms again follow.
        self.skip_bytes(11 * 4)?;
        if atoms <= UNCOMPRESSED_ATOMS_MAX {
            self.skip_bytes(atoms * 12)?;
        } else {
            // The precision, the extent and the size of small differences precede the data.
            self.skip_bytes(8 * 4)?;
            let data_bytes = self.xdr_int()?;
            self.skip_bytes(data_bytes.next_multiple_of(4))?;
        }
        Ok(step)
    }

    fn fill_index(&mut self, layout: Layout, index: &mut FrameIndex) -> io::Result<()> {
        let mut format = self.header(layout)?;
        index.is_dcd = matches!(format, Format::Dcd { .. });
        if !matches!(format, Format::Items) {
            index.header_bytes = self.offset();
        }
        loop {
            index.whole_bytes = self.offset();
            let position = self.frame(&mut format)?;
            index.frames.push(Frame { offset: index.whole_bytes, position });
        }
    }
}

impl FrameIndex {
    /// Finds all frames of a file. `None`: its format is not known.
    pub(crate) fn read(path: &Path, layout: Layout) -> io::Result<Option<Self>> {
        Self::read_from(path, layout, 0)
    }

    /// Finds the last frames of a file, at least back to one below `position`. A trajectory may have terabytes.
    pub(crate) fn read_end(path: &Path, layout: Layout, position: u64) -> io::Result<Option<Self>> {
        let mut start = [0; 6];
        let file = File::open(path)?;
        file.read_at(&mut start, 0)?;
        if matches!(layout, Layout::Dump) && &start == b"ITEM: " {
            let length = file.metadata()?.len();
            let mut window = BUFFER_BYTES as u64;
            while window < length {
                if let Some(offset) = next_timestep_item(path, length - window)?
                    && let Some(index) = Self::read_from(path, layout, offset)?
                    && index.frames.iter().any(|frame| frame.position < position)
                {
                    return Ok(Some(index));
                }
                window *= 4;
            }
        }
        Self::read(path, layout)
    }

    fn read_from(path: &Path, layout: Layout, offset: u64) -> io::Result<Option<Self>> {
        let mut reader = FrameReader::open(path, offset)?;
        let mut index = Self::default();
        if let Err(error) = reader.fill_index(layout, &mut index) {
            match error.kind() {
                ErrorKind::UnexpectedEof => {}
                // The decoder reports damaged compressed data as invalid input.
                ErrorKind::InvalidData | ErrorKind::InvalidInput => return Ok(None),
                _ => return Err(error),
            }
        }
        index.lacks_yaml_footer = reader.lacks_yaml_footer;
        let content = reader.content.into_inner();
        index.total_bytes = content.offset;
        index.is_compressed = content.is_compressed;
        index.is_unterminated = content.is_unterminated;
        Ok(Some(index))
    }
}

/// The offset of the first line `ITEM: TIMESTEP` from an offset on.
fn next_timestep_item(path: &Path, offset: u64) -> io::Result<Option<u64>> {
    let mut reader = FrameReader::open(path, offset)?;
    loop {
        let line_offset = reader.offset();
        match reader.skip_lines(1) {
            Ok(()) if reader.line == TIMESTEP_ITEM.as_bytes() => return Ok(Some(line_offset)),
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(error),
        }
    }
}

struct DcdHeader([u8; DCD_HEADER_BYTES]);

impl DcdHeader {
    fn get(&self, at: usize) -> u64 {
        u32::from_ne_bytes([self.0[at], self.0[at + 1], self.0[at + 2], self.0[at + 3]]).into()
    }

    /// A frame is the box and three coordinates, each between two lengths.
    fn frame_bytes(&self) -> u64 {
        (48 + 8) + 3 * (4 * self.get(DCD_ATOM_COUNT_AT) + 8)
    }
}

/// Makes the header of a DCD file agree with the frames that the file has. `first_step` replaces the header's own.
pub(crate) fn correct_dcd_header(path: &Path, first_step: Option<u64>) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut header = DcdHeader([0; DCD_HEADER_BYTES]);
    file.read_exact_at(&mut header.0, 0)?;
    let count = (file.metadata()?.len() - DCD_HEADER_BYTES as u64) / header.frame_bytes();
    let first_step = first_step.unwrap_or(header.get(DCD_FIRST_STEP_AT));
    let last_step = first_step + count.saturating_sub(1) * header.get(DCD_INTERVAL_AT);
    for (at, value) in
        [(DCD_FRAME_COUNT_AT, count), (DCD_FIRST_STEP_AT, first_step), (DCD_LAST_STEP_AT, last_step)]
    {
        file.write_all_at(&(value as u32).to_ne_bytes(), at as u64)?;
    }
    file.sync_data()
}
