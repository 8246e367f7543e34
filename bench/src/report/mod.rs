//! The table of figures in a Markdown page, for `--write`. It stands between two marker comments, and a benchmark
//! replaces only its own rows.

mod rows;

use crate::error::BenchError;
use rows::{BENCHMARKS, FigureRow};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;

const BEGIN: &str = "<!-- dc-bench: begin -->";
const END: &str = "<!-- dc-bench: end -->";
const HEADING: &str = "\
| benchmark | measurement | dc | for comparison | ratio | version | machine |
|---|---|---|---|---|---|---|
";

pub struct FigurePage {
    path: PathBuf,
    version: String,
    machine: String,
}

impl FigurePage {
    /// Checks the page at once, so that no measurement is taken in vain.
    pub fn open(path: PathBuf, version: String, machine: String) -> Result<Self, BenchError> {
        let this = Self { path, version, machine };
        this.rewritten_page("", &[])?;
        Ok(this)
    }

    /// Replaces the rows of a benchmark. One that has measured nothing keeps its rows.
    pub fn record(&self, benchmark: &str, results: &Value) -> Result<(), BenchError> {
        let Some((_, rows)) = BENCHMARKS.iter().find(|(name, _)| *name == benchmark) else { return Ok(()) };
        let mut lines = Vec::new();
        for row in *rows {
            match cells(row, results) {
                Some(cells) => lines.push(format!("{cells} | {} | {}", self.version, self.machine)),
                None => println!("  not measured: {}", fill_in(row.label, results)),
            }
        }
        if lines.is_empty() {
            return Ok(());
        }
        let page = self.rewritten_page(benchmark, &lines)?;
        fs::write(&self.path, page).map_err(BenchError::io("write", &self.path))
    }

    fn rewritten_page(&self, benchmark: &str, lines: &[String]) -> Result<String, BenchError> {
        let page = fs::read_to_string(&self.path).map_err(BenchError::io("read", &self.path))?;
        match replace_rows(&page, benchmark, lines) {
            Some(page) => Ok(page),
            None => Err(BenchError::NoMarkers { path: self.path.clone(), begin: BEGIN, end: END }),
        }
    }
}

/// The page with new rows for one benchmark, or `None` if it lacks the markers.
fn replace_rows(page: &str, benchmark: &str, lines: &[String]) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (old_table, after) = rest.split_once(END)?;
    let mut table = HEADING.to_owned();
    for (name, _) in BENCHMARKS {
        let first_cell = format!("| `{name}` |");
        if *name == benchmark {
            table.extend(lines.iter().map(|line| format!("{first_cell} {line} |\n")));
        } else {
            table.extend(old_table.split_inclusive('\n').filter(|line| line.starts_with(&first_cell)));
        }
    }
    Some(format!("{before}{BEGIN}\n\n{table}\n{END}{after}"))
}

/// A row's label, dc's value, the peer's value and their ratio, or `None` if dc's value was not measured.
fn cells(row: &FigureRow, results: &Value) -> Option<String> {
    let dc = number_at(results, row.dc)?;
    let mut comparison = String::new();
    let mut ratio = String::new();
    if let Some((name, pointer)) = row.peer {
        let name = fill_in(name, results);
        match number_at(results, pointer) {
            Some(peer) => {
                comparison = format!("{name}: {}", rounded(peer));
                ratio = rounded(dc / peer);
            }
            None => comparison = format!("{name}: not measured"),
        }
    }
    Some([fill_in(row.label, results), rounded(dc), comparison, ratio].join(" | "))
}

/// The number at a JSON pointer, or the median of the sample there.
fn number_at(results: &Value, pointer: &str) -> Option<f64> {
    let value = results.pointer(pointer)?;
    value.get("median").unwrap_or(value).as_f64()
}

/// Replaces each `{POINTER}` by the text or the count at that JSON pointer.
fn fill_in(template: &str, results: &Value) -> String {
    let mut text = String::new();
    for (index, part) in template.split(['{', '}']).enumerate() {
        if index % 2 == 0 {
            text += part;
            continue;
        }
        match results.pointer(part) {
            Some(Value::String(word)) => text += word,
            Some(count) => text += &with_commas(count.to_string()),
            None => text += "?",
        }
    }
    text
}

/// A value with three significant digits, or as a whole number if it has more.
fn rounded(value: f64) -> String {
    if value >= 100.0 || value == 0.0 {
        return with_commas(format!("{value:.0}"));
    }
    // Figures of balance differ from 1 only in the third decimal.
    if (1.0..1.1).contains(&value) {
        return format!("{value:.3}");
    }
    let decimals = (2.0 - value.abs().log10().floor()) as usize;
    format!("{value:.decimals$}")
}

fn with_commas(mut digits: String) -> String {
    let mut position = digits.len();
    while position > 3 {
        position -= 3;
        digits.insert(position, ',');
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn page_with(rows: &str) -> String {
        format!("| `launch` | before |\n{BEGIN}\n\n{HEADING}{rows}\n{END}\nafter\n")
    }

    #[test]
    fn benchmark_replaces_only_its_own_rows() {
        let old = page_with("| `launch` | old |\n| `launch` | older |\n| `web` | kept |\n");
        let new = replace_rows(&old, "launch", &["new".to_owned()]).unwrap();
        assert_eq!(new, page_with("| `launch` | new |\n| `web` | kept |\n"));
        assert_eq!(replace_rows(&new, "launch", &["new".to_owned()]).unwrap(), new);
    }

    #[test]
    fn order_of_rows_does_not_depend_on_order_of_runs() {
        let web = replace_rows(&page_with(""), "web", &["first".to_owned()]).unwrap();
        let both = replace_rows(&web, "launch", &["second".to_owned()]).unwrap();
        assert_eq!(both, page_with("| `launch` | second |\n| `web` | first |\n"));
    }

    #[test]
    fn page_without_both_markers_in_order_is_refused() {
        for page in ["", BEGIN, END, &format!("{END}\n{BEGIN}\n")] {
            assert_eq!(replace_rows(page, "launch", &[]), None);
        }
    }

    #[test]
    fn skipped_benchmark_keeps_its_rows_and_their_version() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("{BEGIN}\n{END}\n")).unwrap();
        let open =
            |version: &str| FigurePage::open(file.path().into(), version.into(), "box".into()).unwrap();
        let results = json!({ "dcrun_per_s": { "median": 1800.2 }, "floor_per_s": 2000 });
        open("1.0.0").record("launch", &results).unwrap();
        open("2.0.0").record("launch", &Value::Null).unwrap();
        let page = fs::read_to_string(&file).unwrap();
        assert!(page.contains("| 1,800 |") && page.contains(": 2,000 | 0.900 | 1.0.0 | box |\n"), "{page}");
    }

    #[test]
    fn missing_peer_is_named_and_has_no_ratio() {
        let row = FigureRow { label: "{/nodes} nodes, s", dc: "/s", peer: Some(("dc {/release}", "/peer")) };
        let results = json!({ "nodes": 1000, "s": 0.01234, "release": "0.4.0" });
        assert_eq!(cells(&row, &results).unwrap(), "1,000 nodes, s | 0.0123 | dc 0.4.0: not measured | ");
    }

    #[test]
    fn rows_belong_to_existing_benchmarks() {
        for (name, _) in BENCHMARKS {
            assert!(<crate::BenchFigure as clap::ValueEnum>::from_str(name, false).is_ok(), "{name}");
        }
    }
}
