//! The records of an input of `--map`, between which it may be cut.

use std::io::{self, BufRead, Seek, SeekFrom};

const FASTQ_LINES: u32 = 4;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RecordFormat {
    Lines(u32),
    /// Lines, except that line ends between double quotes belong to a field.
    Csv,
    Fasta,
    Fastq,
    /// Each record ends with these bytes.
    Separator(Vec<u8>),
    WholeFile,
}

/// The offset and length of a piece.
type PieceRange = (u64, u64);

/// The beginning of a file that each of its pieces gets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Header {
    Records(u32),
    /// The first lines, as long as they begin with one of these bytes.
    LinesStartingWith(Vec<u8>),
}

impl Header {
    pub fn parse(given: &str) -> Option<Self> {
        match given.as_bytes() {
            [b'^', b'[', listed @ .., b']']
                if !listed.is_empty() && !listed.iter().any(|byte| b"^-[]\\".contains(byte)) =>
            {
                Some(Self::LinesStartingWith(listed.to_vec()))
            }
            [b'^', first] if !b".$[\\".contains(first) => Some(Self::LinesStartingWith(vec![*first])),
            _ => given.parse().ok().map(Self::Records),
        }
    }

    /// Reads to the end of the header, and returns its length.
    pub fn skip(&self, format: &RecordFormat, file: &mut impl BufRead) -> io::Result<u64> {
        let mut length = 0;
        match self {
            Self::Records(count) => {
                for _ in 0..*count {
                    match format.skip_record(file, length, &mut Vec::new())? {
                        0 => break,
                        bytes => length += bytes,
                    }
                }
            }
            Self::LinesStartingWith(marks) => {
                while matches!(file.fill_buf()?.first(), Some(first) if marks.contains(first)) {
                    length += file.skip_until(b'\n')? as u64;
                }
            }
        }
        Ok(length)
    }
}

/// The position after a seek, for readers whose end is never sought.
pub(super) fn position_after(seek: SeekFrom, position: u64) -> io::Result<u64> {
    match seek {
        SeekFrom::Start(offset) => Ok(offset),
        SeekFrom::Current(distance) => Ok(position.saturating_add_signed(distance)),
        SeekFrom::End(_) => Err(io::ErrorKind::Unsupported.into()),
    }
}

impl RecordFormat {
    pub(crate) fn parse(given: &[u8]) -> Result<Self, String> {
        let lines = || str::from_utf8(given.strip_prefix(b"lines:")?).ok()?.parse().ok().filter(|it| *it > 0);
        let separator = || unescape(given.strip_prefix(b"separator:")?).filter(|it| !it.is_empty());
        match given {
            b"lines" | b"sam" | b"vcf" => Ok(Self::Lines(1)),
            b"csv" => Ok(Self::Csv),
            b"fasta" => Ok(Self::Fasta),
            b"fastq" => Ok(Self::Fastq),
            b"file" => Ok(Self::WholeFile),
            _ => lines().map(Self::Lines).or_else(|| separator().map(Self::Separator)).ok_or_else(|| {
                format!(
                    r"--records {}: wanted lines, csv, fasta, fastq, sam, vcf, file, lines:N, or separator:TEXT with \n, \r, \t, \0 or \\",
                    given.escape_ascii()
                )
            }),
        }
    }

    pub(crate) fn ends_with_newline(&self) -> bool {
        !matches!(self, Self::Separator(_) | Self::WholeFile)
    }

    /// Returns the bytes of the header, and the pieces. A piece has `piece_bytes` bytes plus the rest of its last record; the
    /// first has the header besides. An empty file has one piece.
    pub(crate) fn cut(
        &self,
        mut file: impl BufRead + Seek,
        length: u64,
        header: &Header,
        piece_bytes: u64,
    ) -> io::Result<(u64, Vec<PieceRange>)> {
        if *self == Self::WholeFile || length <= piece_bytes {
            return Ok((0, vec![(0, length)]));
        }
        let header = header.skip(self, &mut file)?;
        let mut line = Vec::new();
        let mut ranges = Vec::new();
        let mut offset = 0;
        let mut end = header;
        while offset < length {
            let wanted = end.saturating_add(piece_bytes);
            if wanted >= length {
                end = length;
            } else if matches!(self, Self::Lines(1) | Self::Fasta) {
                // The ends of these records are found from anywhere.
                end = file.seek(SeekFrom::Start(wanted - 1))?;
            }
            while end < wanted.min(length) {
                end = match self.skip_record(&mut file, end, &mut line)? {
                    0 => length,
                    bytes => length.min(end + bytes),
                };
            }
            ranges.push((offset, end - offset));
            offset = end;
        }
        Ok((header, ranges))
    }

    /// Reads to the end of the record at `offset`, and returns the number of bytes. `buffer` is scratch.
    pub fn skip_record(&self, file: &mut impl BufRead, offset: u64, buffer: &mut Vec<u8>) -> io::Result<u64> {
        let next_byte = |file: &mut dyn BufRead| file.fill_buf().map(|it| it.first().copied());
        let mut bytes = 0;
        match self {
            Self::Lines(count) => {
                for _ in 0..*count {
                    match file.skip_until(b'\n')? {
                        0 => break,
                        line => bytes += line,
                    }
                }
            }
            Self::Fastq => {
                for line in 0..FASTQ_LINES {
                    let first = next_byte(file)?;
                    if matches!((line, first), (0, Some(it)) if it != b'@' && it != b'\n')
                        || line == 2 && first.is_some_and(|it| it != b'+')
                    {
                        return Err(io::Error::other(format!(
                            "the record at byte {offset} is not FASTQ of four lines: give --records file"
                        )));
                    }
                    bytes += file.skip_until(b'\n')?;
                }
            }
            Self::Fasta => {
                while bytes == 0 && next_byte(file)?.is_some()
                    || next_byte(file)?.is_some_and(|it| it != b'>')
                {
                    bytes += file.skip_until(b'\n')?;
                }
            }
            Self::Csv => {
                let mut is_quoted = false;
                while bytes == 0 || is_quoted {
                    buffer.clear();
                    if file.read_until(b'\n', buffer)? == 0 {
                        break;
                    }
                    bytes += buffer.len();
                    is_quoted = ends_in_quotes(
                        buffer.strip_prefix("\u{feff}".as_bytes()).unwrap_or(buffer),
                        is_quoted,
                    );
                }
            }
            Self::Separator(separator) => {
                buffer.clear();
                while !buffer.ends_with(separator) {
                    buffer.drain(..buffer.len().saturating_sub(separator.len()));
                    match file.read_until(separator[separator.len() - 1], buffer)? {
                        0 => break,
                        part => bytes += part,
                    }
                }
            }
            Self::WholeFile => {}
        }
        Ok(bytes as u64)
    }
}

/// Whether a line of CSV ends inside a quoted field. A quote opens one only at a field's start, so 5" is plain text.
fn ends_in_quotes(line: &[u8], mut is_quoted: bool) -> bool {
    let mut closed_at = None;
    for at in memchr::memchr_iter(b'"', line) {
        let opens = match at.checked_sub(1) {
            Some(before) => b",;\t|".contains(&line[before]) || closed_at == Some(before),
            None => true,
        };
        closed_at = if is_quoted { Some(at) } else { None };
        is_quoted = !is_quoted && opens;
    }
    is_quoted
}

fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut plain) = (text.iter(), Vec::new());
    while let Some(byte) = bytes.next() {
        plain.push(match byte {
            b'\\' => {
                b"\n\r\t\0\\"[bytes.next().and_then(|name| br"nrt0\".iter().position(|it| it == name))?]
            }
            byte => *byte,
        });
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_whole_records_and_cover_the_file() {
        let cases: [(&str, &[&str]); 8] = [
            ("lines", &[]),
            ("lines", &["a\n", "\n", "\n", "a long line\n", "d"]),
            ("lines:2", &["a\nb\n", "\n\n", "c\nd\n", "e"]),
            (
                "csv",
                &[
                    "\u{feff}\"a\nb\",c\r\n",
                    "5\" disk,x\n",
                    "\"\"\"\n\",\"\"\n",
                    "y;\"z\n\n\"\"\n\"\n",
                    "\"open\nend",
                ],
            ),
            ("fasta", &[">a\nAC\nG>T\n", ">b\n", ">c\nA\n\n", ">d\nC"]),
            ("fastq", &["@a\nAC\n+\n@>\n", "@b\nG\n+b\n+\n", "@c\n\n+\n\n"]),
            (r"separator:\n\n", &["a\nb\n\n", "\nc\n\n", "\n\n", "d\n"]),
            (r"separator:\0", &["a\n\0", "\0", "b"]),
        ];
        for (format, records) in cases {
            let (format, text) = (RecordFormat::parse(format.as_bytes()).unwrap(), records.concat());
            let ends: Vec<u64> =
                (0..=records.len()).map(|count| records[..count].concat().len() as u64).collect();
            let length = text.len() as u64;
            for (piece_bytes, header_records) in (1..=length + 1).flat_map(|bytes| [(bytes, 0), (bytes, 1)]) {
                let (header, ranges) = format
                    .cut(io::Cursor::new(&text), length, &Header::Records(header_records), piece_bytes)
                    .unwrap();
                assert!(ranges.len() == 1 || header == ends[header_records as usize]);
                let mut next = 0;
                for (offset, bytes) in ranges {
                    let least = length.min(offset.max(header) + piece_bytes);
                    assert_eq!(offset, next);
                    next = offset + bytes;
                    assert_eq!(
                        Some(&next),
                        ends.iter().find(|end| **end >= least),
                        "{format:?} {piece_bytes}"
                    );
                }
                assert_eq!(next, length);
            }
        }
    }

    #[test]
    fn wrapped_fastq_and_unknown_formats_are_refused() {
        assert!(
            RecordFormat::Fastq
                .cut(io::Cursor::new("@a\nAC\nGT\n+\nII\nII\n"), 17, &Header::Records(0), 1)
                .is_err()
        );
        for given in ["", "lines:0", "separator:", r"separator:\q", "tsv"] {
            assert!(RecordFormat::parse(given.as_bytes()).is_err(), "{given}");
        }
    }
}
