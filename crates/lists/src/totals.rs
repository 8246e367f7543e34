//! Recognises the row of totals that a spreadsheet has below its table, and which is no subtask.

use dc_model::Subtask;

const TOTAL_ROW_NAMES: [&str; 9] =
    ["total", "totals", "sum", "grand total", "subtotal", "summe", "gesamt", "totale", "totaal"];
/// A spreadsheet may round a sum to the digits that it shows.
const RELATIVE_TOLERANCE: f64 = 1e-3;

/// Whether only the last row is called a total, and one of its numbers is the sum of those above it.
pub(super) fn ends_with_total(rows: &[Subtask]) -> bool {
    let Some((row, above)) = rows.split_last() else { return false };
    if above.len() < 2 || !is_called_total(row) || above.iter().any(is_called_total) {
        return false;
    }
    let own = numbers(row);
    let mut sums = vec![0.0; own.len()];
    for other in above {
        sums.iter_mut().zip(numbers(other)).for_each(|(sum, number)| *sum += number);
    }
    own.iter().zip(sums).any(|(own, sum)| (own - sum).abs() < RELATIVE_TOLERANCE * sum.abs())
}

fn is_called_total(row: &Subtask) -> bool {
    let first_value = row.args.parameters().next().map(|(_, value)| value);
    [row.name.as_deref().map(str::as_bytes), first_value].into_iter().flatten().any(is_total_label)
}

fn is_total_label(text: &[u8]) -> bool {
    let word = text.strip_suffix(b":").unwrap_or(text);
    TOTAL_ROW_NAMES.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// The cost and the parameters of a row; a text counts as 0.
fn numbers(row: &Subtask) -> Vec<f64> {
    let mut numbers = vec![row.cells as f64];
    for (_, value) in row.args.parameters() {
        numbers.push(String::from_utf8_lossy(value).parse().unwrap_or(0.0));
    }
    numbers
}
