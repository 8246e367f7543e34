//! The results of a job for an external program: all of them are verified, then listed one per line, and
//! concatenated as a stream.

use crate::concat::copy_chunks;
use crate::{MergeError, MergePart};
use dc_model::Attempt;
use dc_spool::layout;
use dc_spool::result::ResultStore;
use std::fmt::Write as _;
use std::io;

/// The header line of the listing of a job's results: the column names, separated by tabs.
pub const RESULT_LISTING_HEADER: &str =
    "subtask\tname\tfile\toffset\tbytes\tdtype\tlayout\tvalues_per_cell\tcount\tblock";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResultListing {
    /// [`RESULT_LISTING_HEADER`], then a line for each result, in the order of the parts. File names are relative to the job's
    /// directory; a missing value is `-`.
    pub text: String,
    /// How many results there are.
    pub results: u64,
    /// Length of all payloads together.
    pub bytes: u64,
}

/// Reads every result once and verifies its checksum; then lists them.
///
/// # Errors
/// The first result that is missing, damaged or not the one that was committed.
pub fn list_results(parts: &[MergePart], results: &ResultStore) -> Result<ResultListing, MergeError> {
    let mut all = ResultListing { text: format!("{RESULT_LISTING_HEADER}\n"), results: 0, bytes: 0 };
    for part in parts {
        let reader = part.open_result(results)?;
        reader.verify().map_err(|e| part.read_error(io::Error::other(e)))?;
        let (head, bytes) = (reader.format(), reader.meta().len);
        let attempt = part.committed.map_or(Attempt(0), |(attempt, _)| attempt);
        let file = format!("{}/{}", layout::RESULT_DIR, layout::result(part.subtask, attempt));
        let block = part.block.map_or_else(|| "-".to_owned(), |block| block.to_string());
        // Writing into a string cannot fail. A name has only letters, digits and signs.
        let _ = writeln!(
            all.text,
            "{}\t{}\t{file}\t{}\t{bytes}\t{}\t{}\t{}\t{}\t{block}",
            part.subtask,
            part.name.as_deref().unwrap_or("-"),
            reader.payload_offset(),
            head.dtype,
            head.layout,
            head.values_per_cell,
            head.values,
        );
        all.results += 1;
        all.bytes = all.bytes.saturating_add(bytes);
    }
    Ok(all)
}

/// Why a stream of results ended early.
#[derive(Debug)]
pub enum ResultStreamError {
    /// A result has changed since it was verified.
    Merge(MergeError),
    /// The output cannot be written.
    Output(io::Error),
}

impl From<MergeError> for ResultStreamError {
    fn from(error: MergeError) -> Self {
        Self::Merge(error)
    }
}

/// Writes the payloads of all parts, one after another, and returns their length. Damage in a result is
/// detected before its last bytes are written.
pub fn stream_results(
    parts: &[MergePart],
    results: &ResultStore,
    out: &mut dyn io::Write,
) -> Result<u64, ResultStreamError> {
    let mut total_bytes = 0;
    for part in parts {
        let reader = part.open_result(results).map_err(ResultStreamError::Merge)?;
        let unusable = |error| ResultStreamError::Merge(part.read_error(error));
        total_bytes += copy_chunks(&mut reader.payload(), unusable, |piece| {
            out.write_all(piece).map_err(ResultStreamError::Output)
        })?;
    }
    Ok(total_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_spool::TestSpool;
    use crate::{Dtype, Layout};
    use dc_model::GridBlock;

    fn two_results(spool: &TestSpool) -> Vec<MergePart> {
        let block = Some(GridBlock { x0: 0, y0: 1, x1: 2, y1: 3 });
        let mut named = spool.add_result(7, None, (Dtype::U1, Layout::Bytes, 1), b"xyz");
        named.name = Some("north".into());
        vec![spool.add_result(3, block, (Dtype::I2, Layout::Block, 2), &[9; 16]), named]
    }

    #[test]
    fn listing_has_line_and_payload_offset_per_result() {
        let spool = TestSpool::new();
        let parts = two_results(&spool);
        let listing = list_results(&parts, &spool.results).unwrap();
        assert_eq!((listing.results, listing.bytes), (2, 19));
        let lines: Vec<Vec<&str>> = listing.text.lines().map(|line| line.split('\t').collect()).collect();
        assert_eq!(lines[0].join("\t"), RESULT_LISTING_HEADER);
        assert_eq!(lines[1][..2], ["3", "-"]);
        assert_eq!(lines[1][4..], ["16", "i2", "block", "2", "8", "0 1 2 3"]);
        assert_eq!(lines[2][1], "north");
        assert_eq!(lines[2][4..], ["3", "u1", "bytes", "1", "3", "-"]);
        let whole = std::fs::read(spool.result_path(7)).unwrap();
        assert_eq!(whole[lines[2][3].parse::<usize>().unwrap()..], *b"xyz");
        assert!(spool.result_path(7).ends_with(lines[2][2]));
        let mut out = Vec::new();
        assert_eq!(stream_results(&parts, &spool.results, &mut out).unwrap(), 19);
        assert_eq!(out, [&[9; 16][..], b"xyz"].concat());
    }

    #[test]
    fn damaged_result_fails_listing_and_stream() {
        let spool = TestSpool::new();
        let parts = two_results(&spool);
        spool.damage_result(7);
        let error = list_results(&parts, &spool.results).unwrap_err().to_string();
        assert!(error.contains("subtask 7 (north) cannot be used"), "{error}");
        let mut out = Vec::new();
        assert!(matches!(stream_results(&parts, &spool.results, &mut out), Err(ResultStreamError::Merge(_))));
        assert!(out.len() < 19);
    }
}
