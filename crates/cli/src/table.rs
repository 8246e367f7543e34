//! Renders rows as a table that fits the terminal, or is as wide as needed without one. Text from other users is
//! escaped.

use crate::columns::TableColumn;
use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Table, Width};
use dc_sys::files::escaped;

/// The width of the terminal at standard output, in characters.
fn terminal_width() -> Option<u16> {
    terminal_size::terminal_size_of(std::io::stdout()).map(|(width, _)| width.0)
}

/// Renders a table. Every line ends with a newline.
#[must_use]
pub fn render_table<R>(columns: &[&TableColumn<R>], rows: &[R], has_header: bool) -> String {
    render_with_width(columns, rows, has_header, terminal_width())
}

fn render_with_width<R>(
    columns: &[&TableColumn<R>],
    rows: &[R],
    has_header: bool,
    width: Option<u16>,
) -> String {
    if rows.is_empty() && !has_header {
        return String::new();
    }
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    match width {
        Some(width) => table.set_width(width).set_content_arrangement(ContentArrangement::Dynamic),
        None => table.set_content_arrangement(ContentArrangement::Disabled),
    };
    if has_header {
        table.set_header(columns.iter().map(|column| column.name.to_uppercase()).collect::<Vec<_>>());
    }
    for row in rows {
        table.add_row(
            columns.iter().map(|column| escape_cell(&(column.format_cell)(row))).collect::<Vec<_>>(),
        );
    }
    for (column, drawn) in columns.iter().zip(table.column_iter_mut()) {
        drawn.set_padding((0, 2));
        if column.is_number {
            drawn.set_cell_alignment(CellAlignment::Right);
            drawn.set_constraint(ColumnConstraint::ContentWidth);
        } else if has_header {
            // Keep the header on one line.
            let least = u16::try_from(column.name.len() + 2).unwrap_or(u16::MAX);
            drawn.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(least)));
        }
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Escapes the text of a table cell. An empty cell becomes a hyphen, so that scripts can count words.
fn escape_cell(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { escaped(text).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: [TableColumn<(&str, u32)>; 2] = [
        TableColumn::left_aligned("name", |row| row.0.to_owned()),
        TableColumn::numeric("cores", |row| row.1.to_string()),
    ];

    fn drawn(rows: &[(&'static str, u32)], has_header: bool, width: Option<u16>) -> String {
        let columns: Vec<_> = COLUMNS.iter().collect();
        render_with_width(&columns, rows, has_header, width)
    }

    #[test]
    fn table_right_aligns_numbers_and_escapes_control_codes() {
        let rows = [("n1", 8), ("\u{1b}[2J", 128), ("", 1)];
        assert_eq!(
            drawn(&rows, true, None),
            "NAME       CORES\nn1             8\n\\u{1b}[2J    128\n-              1\n"
        );
        assert_eq!(drawn(&rows[..1], false, None), "n1  8\n");
        assert_eq!(drawn(&[], false, None), "");
        assert_eq!(drawn(&[], true, None), "NAME  CORES\n");
    }

    #[test]
    fn no_line_is_wider_than_the_terminal() {
        let long = [("a name that is much too long for this", 12_345)];
        let text = drawn(&long, true, Some(24));
        assert!(text.lines().count() > 2 && text.lines().all(|line| line.len() <= 24), "{text}");
    }
}
