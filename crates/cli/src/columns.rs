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

#[must_use]
pub fn names_of<R>(columns: &[TableColumn<R>]) -> Vec<&'static str> {
    columns.iter().map(|column| column.name).collect()
}

/// Names that mean the same column in dc's lists and Slurm's. A list that has one of them takes the others too.
const SYNONYMS: [&[&str]; 13] = [
    &["id", "jobid", "job", "jobidraw"],
    &["name", "jobname"],
    &["queue", "partition"],
    &["cores", "ncpus", "alloccpus"],
    &["nodes", "nnodes", "allocnodes"],
    &["time", "elapsed"],
    &["limit", "timelimit"],
    &["started", "start"],
    &["submitted", "submit"],
    &["status", "exitcode"],
    &["peak", "maxrss"],
    &["features", "constraint"],
    &["node", "nodelist"],
];

/// Selects the columns listed in `names` (separated by commas or spaces), in that order. A width, as in `name%30`, is
/// ignored.
pub fn select_columns<'a, R>(
    all: &'a [TableColumn<R>],
    names: &str,
) -> Result<Vec<&'a TableColumn<R>>, CliError> {
    let words = names.split([',', ' ']).filter(|word| !word.is_empty());
    let chosen = words.map(|word| {
        let name = word.split('%').next().unwrap_or_default().to_ascii_lowercase();
        let synonyms = SYNONYMS.into_iter().filter(|group| group.contains(&&*name)).flatten().copied();
        let mut names = std::iter::once(&*name).chain(synonyms);
        names.find_map(|name| all.iter().find(|column| column.name == name)).ok_or_else(|| {
            CliError::message(format!(
                "no column is called {}; there are: {}",
                escaped(word),
                names_of(all).join(", ")
            ))
        })
    });
    let chosen = chosen.collect::<Result<Vec<_>, _>>()?;
    if chosen.is_empty() {
        Err(CliError::message("-o names no column: give names with commas between"))
    } else {
        Ok(chosen)
    }
}
