//! Lists of weights for the ranks of an unmodified program: a number on each line, the first for rank 0.

use super::{ListLineError, SubtaskListError};
use dc_model::Subtask;
use dc_model::syntax::text::FileText;

/// The cell count that the largest weight is scaled to if any weight has a fraction.
const LARGEST_WEIGHT_CELLS: f64 = 1e6;

/// Creates a subtask for each weight. Skips blank lines, and lines that begin with a `#`. A rank exists whatever
/// its weight: each costs at least one cell.
///
/// # Errors
/// The list has no weight, or a line is not a non-negative number.
pub fn parse_weights(bytes: &[u8], default_cores: u32) -> Result<Vec<Subtask>, SubtaskListError> {
    let mut weights = Vec::new();
    for (line, text) in (1..).zip(FileText::decode(bytes).lossy().lines()) {
        let text = text.trim_ascii();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let weight = text.parse::<f64>().ok();
        let weight = weight.filter(|weight| weight.is_finite() && *weight >= 0.0).ok_or_else(|| {
            let found = text.chars().take(20).collect::<String>();
            SubtaskListError::InvalidLine {
                line,
                problem: ListLineError::InvalidWeight { found: found.escape_debug().to_string() },
            }
        })?;
        weights.push(weight);
    }
    let most = weights.iter().copied().fold(0.0, f64::max);
    let is_whole = |weight: &f64| weight.fract() == 0.0 && *weight < 9e15;
    let scale = if weights.iter().all(is_whole) { 1.0 } else { LARGEST_WEIGHT_CELLS / most };
    let subtask =
        |weight: f64| Subtask::unnamed(((weight * scale).round() as u64).max(1), default_cores.max(1));
    if weights.is_empty() {
        Err(SubtaskListError::NoWeights)
    } else {
        Ok(weights.into_iter().map(subtask).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_one_rank_weight() {
        let cells = |text: &str| -> Vec<u64> {
            parse_weights(text.as_bytes(), 2).unwrap().iter().map(|subtask| subtask.cells).collect()
        };
        assert_eq!(cells("# seconds\n30\r\n\n0\n 5 \n"), [30, 1, 5]);
        assert_eq!(cells("0.5\n1\n2e0"), [250_000, 500_000, 1_000_000]);
        assert_eq!(cells("1e300\n1"), [1_000_000, 1]);
        assert_eq!(parse_weights(b"#\n", 1), Err(SubtaskListError::NoWeights));
        for bad in ["-1", "a 5", "nan", "1,5"] {
            let error = parse_weights(format!("1\n{bad}\n").as_bytes(), 1).unwrap_err().to_string();
            assert!(error.starts_with("line 2") && error.contains(bad), "{error}");
        }
    }
}
