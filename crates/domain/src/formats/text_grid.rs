//! Grids of text without a header, as numpy.savetxt and spreadsheets write them: a line of numbers for each row.

use crate::cells::{CellCollector, CellValue};
use crate::mesh::MeshGraph;
use crate::{CellCondition, CellInterpretation, Domain, DomainError, check_grid_sides};

const SEPARATORS: [char; 5] = [',', ';', ' ', '\t', '\r'];

/// Whether a text begins with a number or a comment, as such a grid does.
pub(crate) fn may_begin(text: &str) -> bool {
    let text = text.trim_start().to_ascii_lowercase();
    text.starts_with(|first: char| first.is_ascii_digit() || "#+-.,;\"".contains(first))
        || text.starts_with("nan")
}

/// Whether a file that begins so is such a grid rather than a mesh, whose first lines are numbers too.
#[cfg_attr(not(feature = "files"), expect(dead_code, reason = "only files are meshes"))]
pub(crate) fn is_format_of(begin: &str) -> bool {
    let mut rows = lines(begin).map(|(_, line)| numbers(line));
    let (Some(Ok(first)), Some(Ok(second))) = (rows.next(), rows.next()) else { return false };
    let is_mask = first.iter().chain(&second).all(|value| is_mask_value(*value));
    is_mask || first.len() == second.len() && !MeshGraph::looks_like_metis_graph(begin.as_bytes())
}

/// Whether a file begins with lines of equally many numbers.
#[cfg_attr(not(feature = "files"), expect(dead_code, reason = "only files are meshes"))]
pub(crate) fn is_rectangular(begin: &str) -> bool {
    let whole_lines = begin.rsplit_once('\n').map_or(begin, |(whole, _)| whole);
    let mut counts = lines(whole_lines).map(|(_, line)| numbers(line).map(|values| values.len()));
    matches!(counts.next(), Some(Ok(first)) if counts.all(|count| count == Ok(first)))
}

pub(crate) fn read(
    text: &str,
    meaning: CellInterpretation,
    condition: Option<CellCondition>,
) -> Result<Domain, DomainError> {
    let wrong = |line: usize, what: String| DomainError::TextGrid { line, what };
    let (first_line, first) = lines(text).next().ok_or(DomainError::EmptyFile)?;
    let header = numbers(first).map_err(|what| wrong(first_line, what))?;
    if first.contains(',') && header.len() > 2 && (0..).zip(&header).all(|(x, value)| f64::from(x) == *value)
    {
        return Err(wrong(
            first_line,
            "these are numbers of columns: save the grid without a header".to_owned(),
        ));
    }
    // The rows are compared before anything is allocated.
    let mut rows = 0;
    for (line, text) in lines(text) {
        let count = fields(text).len();
        if count != header.len() {
            return Err(wrong(
                line,
                format!("it has {count} values, and line {first_line} has {}", header.len()),
            ));
        }
        rows += 1;
    }
    check_grid_sides(header.len() as u64, rows)?;
    let (nx, ny) = (header.len() as u32, rows as u32);
    let must_be_mask = meaning == CellInterpretation::Auto && condition.is_none();
    let mut cells = CellCollector::for_field(nx, ny, meaning, condition)?;
    for (y, (line, text)) in (0..).zip(lines(text)) {
        for (x, value) in (0..).zip(numbers(text).map_err(|what| wrong(line, what))?) {
            if must_be_mask && !is_mask_value(value) && !value.is_nan() {
                let remedy = "give weights:FILE, or a condition as in 'FILE:>0'";
                return Err(wrong(line, format!("{value} is neither 0 nor 1: {remedy}")));
            }
            cells.put(nx, x, y, CellValue::from_field_number(value))?;
        }
    }
    cells.finish(nx, ny)
}

fn is_mask_value(value: f64) -> bool {
    value == 0.0 || value == 1.0
}

/// The lines with values, and their numbers. A spreadsheet may add empty rows at the end.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let text = text.trim_end_matches(|letter| letter == '\n' || SEPARATORS.contains(&letter));
    (1..).zip(text.lines().map(str::trim_end)).filter(|(_, line)| !line.is_empty() && !is_comment(line))
}

/// A spreadsheet's #N/A begins no comment.
fn is_comment(line: &str) -> bool {
    line == "#" || line.starts_with("# ")
}

/// Only one separator counts, so that a decimal comma or an empty field is an error and does not shift the cells.
fn fields(line: &str) -> Vec<&str> {
    let values = line.trim_end_matches(SEPARATORS);
    match [';', ',', '\t'].into_iter().find(|separator| line.contains(*separator)) {
        Some(separator) => values.split(separator).map(str::trim).collect(),
        None => values.split_whitespace().collect(),
    }
}

fn numbers(line: &str) -> Result<Vec<f64>, String> {
    let number = |field: &str| {
        field.trim_matches('"').parse().map_err(|_| {
            let shown: String = field.chars().take(20).collect();
            format!("'{}' is not a number; save only the values, with decimal points", shown.escape_debug())
        })
    };
    fields(line).into_iter().map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mask(bytes: &[u8]) -> Result<Vec<bool>, String> {
        let domain = Domain::read(bytes).map_err(|error| error.to_string())?;
        Ok((0..domain.ny()).flat_map(|y| domain.row_mask(y, 0..domain.nx())).collect())
    }

    #[test]
    fn rows_of_zeros_and_ones_are_a_mask() {
        let utf16: Vec<u8> =
            "\u{feff}1\t0\t1\r\n0\t1\t1\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for text in [
            &b"1 0 1\n0 1 1\n"[..],
            b"# K\xfcste\n1.0e+00 0.0e+00 1.0e+00\nnan 1.0e+00 1.0e+00",
            b"\xef\xbb\xbf1,0,1,,\r\n0,1,1,,\r\n,,,,\r\n",
            b"\"1\",\"0\",\"1\"\n\"0\",\"1\",\"1\"\n",
            b"1;0;1\r0;1;1\r",
            b"\xef\xbb\xbfP1 3 2 101 011",
            &utf16,
        ] {
            assert_eq!(mask(text), Ok(vec![true, false, true, false, true, true]), "{}", text.escape_ascii());
        }
    }

    #[test]
    fn what_would_shift_the_cells_is_refused() {
        for (text, reported) in [
            ("1 0 1\n0 1\n", "line 2: it has 2 values, and line 1 has 3"),
            ("1,,1\n0,1,1\n", "line 1: '' is not a number"),
            ("1,0;0,0\n", "line 1: '1,0' is not a number"),
            ("#N/A,1\n0,1\n", "line 1: '#N/A' is not a number"),
            ("0,1,2\n1,0,1\n", "without a header"),
            ("1 0\n1 5\n", "line 2: 5 is neither 0 nor 1"),
        ] {
            let error = mask(text.as_bytes()).unwrap_err();
            assert!(error.contains(reported), "{error}");
        }
    }

    #[test]
    fn meshes_are_not_taken_for_grids() {
        assert!(is_format_of("1 1 0\n0 1 1\n") && is_format_of("# depth\n1 2 3 4 5\n1 2 3 4 5\n"));
        assert!(!is_format_of("3 3\n2 3\n1 3\n1 2\n") && !is_format_of("# bay\n1 3\n1 0.0 0.0 5.0\n"));
    }
}
