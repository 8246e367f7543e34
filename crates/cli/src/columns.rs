//! Table columns, and their selection by name with `-o`.

use super::CliError;
use dc_sys::files::escaped;

/// A column of a table whose rows have type `R`.
pub struct TableColumn<R> {
    /// The column's name for `-o`. The header is this name in capitals.
    pub name: &'static str,
    /// Whether the column holds numbers, which are aligned to the right.
    pub is_number: bool,
    /// Formats the column's cell for a row.
    pub format_cell: fn(&R) -> String,
}

impl<R> TableColumn<R> {
    pub const fn left_aligned(name: &'static str, format_cell: fn(&R) -> String) -> Self {
        Self { name, is_number: false, format_cell }
    }

    pub const fn numeric(name: &'static str, format_cell: fn(&R) -> String) -> Self {
        Self { name, is_number: true, format_cell }
    }
}

/// Selects the columns listed in `names` (separated by commas or spaces), in that order.
pub fn select_columns<'a, R>(
    all: &'a [TableColumn<R>],
    names: &str,
) -> Result<Vec<&'a TableColumn<R>>, CliError> {
    let words = names.split([',', ' ']).filter(|word| !word.is_empty());
    let chosen = words.map(|word| {
        all.iter().find(|column| column.name == word.to_ascii_lowercase()).ok_or_else(|| {
            let known: Vec<_> = all.iter().map(|column| column.name).collect();
            CliError::message(format!(
                "no column is called {}; there are: {}",
                escaped(word),
                known.join(", ")
            ))
        })
    });
    let chosen = chosen.collect::<Result<Vec<_>, _>>()?;
    if chosen.is_empty() {
        Err(CliError::message("-o wants names of columns".to_owned()))
    } else {
        Ok(chosen)
    }
}
