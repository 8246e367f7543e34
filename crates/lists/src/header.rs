//! Finds a table's header among its first lines, above which there may be titles and remarks. The header may itself begin
//! with `#`. Where two lines could be the header, the table is refused.

use super::plain::words;
use super::rows::Row;
use super::table::builtin_column;
use super::{ListLineError, SubtaskListError, SubtaskListOptions};

/// How many rows at the top of a table are searched for the header, apart from comments.
pub(super) const HEADER_SEARCH_ROWS: usize = 10;
/// The evidence of a name that the command line has, or of two of dc's own names: no row of values has so much.
const CERTAIN: usize = 2;

/// A line that may be the header.
pub(super) struct Header<'a> {
    /// Its index among the first rows.
    pub index: usize,
    pub names: Vec<&'a [u8]>,
    evidence: usize,
}

impl<'a> Header<'a> {
    fn new(index: usize, names: Vec<&'a [u8]>, options: &SubtaskListOptions) -> Self {
        Self { index, evidence: evidence_of_header(&names, options), names }
    }
}

/// How much speaks for these fields being names of columns.
pub(super) fn evidence_of_header(fields: &[&[u8]], options: &SubtaskListOptions) -> usize {
    if has_number(fields) {
        return 0;
    }
    let named = fields.iter().filter(|field| options.names_column(field)).count();
    let builtin = fields.iter().filter(|field| builtin_column(field).is_some()).count();
    CERTAIN * named + builtin
}

/// Whether one of these fields is a number, which no column is called.
pub(super) fn has_number(fields: &[&[u8]]) -> bool {
    fields.iter().any(|field| {
        let text = String::from_utf8_lossy(field).replace(',', ".");
        field.iter().any(u8::is_ascii_digit) && text.parse::<f64>().is_ok()
    })
}

pub(super) fn find_header<'a>(
    top: &'a [Row<'a>],
    options: &SubtaskListOptions,
) -> Result<Header<'a>, SubtaskListError> {
    let ambiguous = |above: usize, below: usize| SubtaskListError::InvalidLine {
        line: top[above].line,
        problem: ListLineError::AmbiguousHeader { other_line: top[below].line },
    };
    let uncommented: Vec<usize> = (0..top.len()).filter(|index| top[*index].comment.is_none()).collect();
    let first = first_below_titles(top, &uncommented).ok_or(SubtaskListError::Empty)?;
    let mut candidates = uncommented.iter().map(|index| Header::new(*index, top[*index].texts(), options));
    let named = candidates.find(|header| header.evidence > 0);
    let comments = commented_headers(top, first, options);
    let comment_evidence = comments.iter().map(|header| header.evidence).max().unwrap_or(0);
    let mut comments = comments.into_iter().filter(|header| header.evidence == comment_evidence);

    if let Some(named) = named.filter(|named| named.evidence >= comment_evidence) {
        let is_rival =
            |comment: &Header<'_>| comment.evidence == named.evidence && comment.names != named.names;
        if let Some(rival) = comments.find(is_rival) {
            return Err(ambiguous(rival.index, named.index));
        }
        let is_title = top[first].filled_columns().len() < top[named.index].filled_columns().len();
        if first < named.index && !is_title && named.evidence < CERTAIN {
            return Err(ambiguous(first, named.index));
        }
        return Ok(named);
    }
    let Some(comment) = comments.next() else { return Ok(Header::new(first, top[first].texts(), options)) };
    let rival = comments.next();
    if comment.evidence == 0 && !has_number(&top[first].texts()) {
        let mut below = uncommented.iter().filter(|index| **index > first);
        let stands_above_numbers = below.next().is_some_and(|next| has_number(&top[*next].texts()));
        match (is_written_by_a_program(&top[comment.index]), stands_above_numbers) {
            (true, false) => {}
            (false, true) => return Ok(Header::new(first, top[first].texts(), options)),
            _ => return Err(ambiguous(comment.index, first)),
        }
    }
    match rival {
        Some(rival) => Err(ambiguous(comment.index, rival.index)),
        None => Ok(comment),
    }
}

/// The first row with two fields, or with an index and one name as pandas and R write them; else the first.
fn first_below_titles(top: &[Row<'_>], uncommented: &[usize]) -> Option<usize> {
    let filled = |nth: usize| top[uncommented[nth]].filled_columns();
    match (0..uncommented.len()).find(|nth| filled(*nth).len() > 1) {
        Some(nth) if nth > 0 && filled(nth - 1) == [1] && filled(nth) == [0, 1] => Some(uncommented[nth - 1]),
        Some(nth) => Some(uncommented[nth]),
        None => uncommented.first().copied(),
    }
}

/// The comments above a row that have a name for each of its fields.
fn commented_headers<'a>(top: &'a [Row<'a>], first: usize, options: &SubtaskListOptions) -> Vec<Header<'a>> {
    let mut headers = Vec::new();
    for (index, row) in top[..first].iter().enumerate() {
        let Some(comment) = row.comment else { continue };
        let mut header = Header::new(index, row.texts(), options);
        // A sentence is a remark. But the header of numpy.savetxt is free text, which may have spaces above commas.
        if row.width() == 1 && header.evidence == 0 && words(comment).len() > 1 {
            header = Header::new(index, words(comment), options);
            if header.evidence < CERTAIN && !has_number(&top[first].texts()) {
                continue;
            }
        }
        let columns = header.names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
        if top[first].fits(columns) && !has_number(&header.names) {
            headers.push(header);
        }
    }
    headers
}

/// Whether a comment lacks the spaces of a remark, as `#SampleID,site` does.
fn is_written_by_a_program(row: &Row<'_>) -> bool {
    let comment = row.comment.unwrap_or_default();
    let names = if row.width() > 1 { comment.trim_ascii_start() } else { comment };
    !names.contains(&b' ')
}
