//! Table columns, and their selection by name with `-o`.

use super::Failed;
use dc_sys::files::shown;

/// A column of a table whose rows have type `R`.
pub struct Column<R> {
    /// The column's name for `-o`. The header is this name in capitals.
    pub name: &'static str,
    /// Numbers are aligned to the right.
    pub is_number: bool,
    /// Formats the column's cell for a row.
    pub text: fn(&R) -> String,
}

impl<R> Column<R> {
    pub const fn word(name: &'static str, text: fn(&R) -> String) -> Self {
        Self { name, is_number: false, text }
    }

    pub const fn number(name: &'static str, text: fn(&R) -> String) -> Self {
        Self { name, is_number: true, text }
    }
}

/// Selects the columns listed in `names` (separated by commas or spaces), in that order.
pub fn choose<'a, R>(all: &'a [Column<R>], names: &str) -> Result<Vec<&'a Column<R>>, Failed> {
    let words = names.split([',', ' ']).filter(|word| !word.is_empty());
    let chosen = words.map(|word| {
        all.iter().find(|column| column.name == word.to_ascii_lowercase()).ok_or_else(|| {
            let known: Vec<_> = all.iter().map(|column| column.name).collect();
            Failed::own(format!("no column is called {}; there are: {}", shown(word), known.join(", ")))
        })
    });
    let chosen = chosen.collect::<Result<Vec<_>, _>>()?;
    if chosen.is_empty() { Err(Failed::own("-o wants names of columns".to_owned())) } else { Ok(chosen) }
}
