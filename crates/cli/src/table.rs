//! Renders rows as a table. Text from other users is escaped.
//!
//! In a pipe each row is one line. On a terminal no line is too wide and no word is cut: optional columns are left out,
//! a long value pushes the rest of its row to the next line, and a table of too many columns becomes a paragraph for
//! each row.

use crate::columns::TableColumn;
use dc_sys::files::escaped;
use unicode_width::UnicodeWidthStr;

const GAP: usize = 2;
/// Text of up to this width gets its room before optional columns do. A date fits in it.
const TEXT_WIDTH: usize = 20;
/// Text is wrapped within its column if this much room is left, and else goes below its row.
const WRAP_WIDTH_MIN: usize = 30;
const INDENT: usize = 4;
/// Stands for an empty cell, so that scripts can count words.
const EMPTY_CELL: &str = "-";

/// The width of the terminal at standard output, in characters.
#[must_use]
pub fn terminal_width() -> Option<usize> {
    terminal_size::terminal_size_of(std::io::stdout()).map(|(width, _)| width.0.into())
}

/// Renders a table. Every line ends with a newline. The columns named in `optional`, the most useful first, are left
/// out where the terminal has no room for them.
#[must_use]
pub fn render_table<R>(
    columns: &[&TableColumn<R>],
    rows: &[R],
    has_header: bool,
    optional: &[&str],
) -> String {
    render_with_width(columns, rows, has_header, optional, terminal_width())
}

/// Renders a line that goes with a table, such as its totals.
#[must_use]
pub fn render_note(text: &str) -> String {
    terminal_width().map_or_else(|| text.to_owned(), |width| wrap(text, width).join("\n")) + "\n"
}

/// A column with its text. The header, if shown, is the first cell.
struct FilledColumn {
    name: &'static str,
    is_number: bool,
    cells: Vec<String>,
    is_empty: bool,
    widest: usize,
    width: usize,
}

impl FilledColumn {
    fn widest_within(&self, limit: usize) -> usize {
        self.cells.iter().map(|cell| cell.width()).filter(|width| *width <= limit).max().unwrap_or(0)
    }

    /// The width that holds all cells but the few long ones, or more if most are long.
    fn usual_width(&self) -> usize {
        let long = self.cells.iter().filter(|cell| cell.width() > TEXT_WIDTH).count();
        self.widest_within(if 2 * long >= self.cells.len() { 2 * TEXT_WIDTH } else { TEXT_WIDTH }).max(1)
    }
}

fn render_with_width<R>(
    columns: &[&TableColumn<R>],
    rows: &[R],
    has_header: bool,
    optional: &[&str],
    width: Option<usize>,
) -> String {
    let fill = |column: &&TableColumn<R>| {
        let header = has_header.then(|| column.name.to_uppercase());
        let values = rows.iter().map(|row| escape_cell(&(column.format_cell)(row)));
        let cells: Vec<_> = header.into_iter().chain(values).collect();
        let is_empty = cells.iter().skip(has_header.into()).all(|cell| cell == EMPTY_CELL);
        let widest = cells.iter().map(|cell| cell.width()).max().unwrap_or(0);
        FilledColumn {
            name: column.name,
            is_number: column.is_number,
            cells,
            is_empty,
            widest,
            width: widest,
        }
    };
    let mut columns: Vec<_> = columns.iter().map(fill).collect();
    let (lines, width) = (rows.len() + usize::from(has_header), width.unwrap_or(usize::MAX));
    let mut text = String::new();
    if total_width(&columns) <= width || narrow(&mut columns, optional, width) || rows.is_empty() {
        (0..lines).for_each(|line| push_row(&mut text, &columns, line, width));
    } else {
        (has_header.into()..lines).for_each(|line| push_paragraph(&mut text, &columns, line, width));
    }
    text
}

fn escape_cell(text: &str) -> String {
    if text.is_empty() { EMPTY_CELL.to_owned() } else { escaped(text).to_string() }
}

fn total_width<'a>(columns: impl IntoIterator<Item = &'a FilledColumn>) -> usize {
    columns.into_iter().map(|column| column.width + GAP).sum::<usize>().saturating_sub(GAP)
}

/// Chooses the columns and their widths for a terminal. Returns false if they do not fit side by side.
fn narrow(columns: &mut Vec<FilledColumn>, optional: &[&str], width: usize) -> bool {
    let last = columns.len() - 1;
    for (at, column) in columns.iter_mut().enumerate().filter(|(_, column)| !column.is_number) {
        let is_remark = at == last && column.widest > TEXT_WIDTH;
        column.width = if is_remark { column.name.len() } else { column.usual_width() };
    }
    let mut hidden = optional.to_vec();
    for name in optional.iter().filter(|name| columns.iter().any(|it| it.name == **name && !it.is_empty)) {
        if total_width(columns.iter().filter(|it| it.name == *name || !hidden.contains(&it.name))) <= width {
            hidden.retain(|other| other != name);
        }
    }
    let excess = total_width(columns.iter().filter(|it| !hidden.contains(&it.name))).saturating_sub(width);
    let can_shrink = |it: &&mut FilledColumn| it.widest > TEXT_WIDTH && it.width >= it.name.len() + excess;
    match columns.iter_mut().filter(|it| !it.is_number && !hidden.contains(&it.name)).find(can_shrink) {
        Some(column) => column.width -= excess,
        None if excess > 0 => return false,
        None => {}
    }
    columns.retain(|column| !hidden.contains(&column.name));
    let mut spare = width - total_width(&*columns);
    for column in columns.iter_mut().filter(|column| column.widest > column.width) {
        let added = column.widest_within(column.width + spare).saturating_sub(column.width);
        (column.width, spare) = (column.width + added, spare - added);
    }
    true
}

fn push_row(text: &mut String, columns: &[FilledColumn], line: usize, width: usize) {
    let mut cursor = 0;
    let mut put = |piece: &str, at: usize, starts_line: bool| {
        if cursor > 0 && (starts_line || cursor + GAP > at) {
            text.push('\n');
            cursor = 0;
        }
        text.extend(std::iter::repeat_n(' ', at - cursor));
        text.push_str(piece);
        cursor = at + piece.width();
    };
    let mut left = 0;
    for column in columns {
        let cell = &column.cells[line];
        let at = if column.is_number { left + column.width - cell.width() } else { left };
        let room = width.saturating_sub(at);
        if cell.width() <= room {
            put(cell, at, false);
        } else if room >= WRAP_WIDTH_MIN && cell.split(' ').all(|word| word.width() <= room) {
            wrap(cell, room).iter().for_each(|piece| put(piece, at, false));
        } else {
            wrap(cell, width.saturating_sub(INDENT)).iter().for_each(|piece| put(piece, INDENT, true));
        }
        left += column.width + GAP;
    }
    text.truncate(text.trim_end_matches(' ').len());
    text.push('\n');
}

fn push_paragraph(text: &mut String, columns: &[FilledColumn], line: usize, width: usize) {
    let filled = columns.iter().filter(|column| column.cells[line] != EMPTY_CELL);
    let pairs: Vec<_> = filled.map(|it| format!("{}={}", it.name.to_uppercase(), it.cells[line])).collect();
    *text += &wrap(&pairs.join(" "), width.saturating_sub(INDENT)).join(&format!("\n{:INDENT$}", ""));
    text.push('\n');
}

/// Breaks text into lines at spaces. Only a word that is longer than a line is broken: after a comma or a slash, or
/// else where the line ends.
fn wrap(text: &str, width: usize) -> Vec<&str> {
    let (mut lines, mut rest) = (Vec::new(), text);
    while rest.width() > width {
        let ends = rest.char_indices().map(|(at, _)| at).skip(1);
        let Some(end) = ends.take_while(|at| rest[..*at].width() <= width).last() else { break };
        let space = if rest[end..].starts_with(' ') { Some(end) } else { rest[..end].rfind(' ') };
        let end = space.or_else(|| Some(rest[..end].rfind([',', '/'])? + 1)).unwrap_or(end);
        lines.push(rest[..end].trim_end());
        rest = rest[end..].trim_start();
    }
    lines.extend(Some(rest).filter(|rest| !rest.is_empty()));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row = (&'static str, u32, &'static str);

    const COLUMNS: [TableColumn<Row>; 4] = [
        TableColumn::left_aligned("name", |row| row.0.to_owned()),
        TableColumn::numeric("cores", |row| row.1.to_string()),
        TableColumn::numeric("nodes", |row| (row.1 / 2).to_string()),
        TableColumn::left_aligned("reason", |row| row.2.to_owned()),
    ];

    fn drawn(rows: &[Row], optional: &[&str], width: usize) -> String {
        render_with_width(&COLUMNS.each_ref(), rows, true, optional, Some(width))
    }

    #[test]
    fn table_right_aligns_numbers_and_escapes_control_codes() {
        let piped = |rows: &[Row], has_header| {
            render_with_width(&COLUMNS.each_ref()[..2], rows, has_header, &["cores"], None)
        };
        let rows = [("n1", 8, ""), ("\u{1b}[2J", 128, ""), ("", 1, ""), ("海洋", 2, "")];
        assert_eq!(
            piped(&rows, true),
            "NAME       CORES\nn1             8\n\\u{1b}[2J    128\n-              1\n海洋           2\n"
        );
        assert_eq!(piped(&rows[..1], false), "n1  8\n");
        assert_eq!(piped(&[], false), "");
        assert_eq!(piped(&[], true), "NAME  CORES\n");
    }

    #[test]
    fn optional_columns_give_way_and_a_long_remark_goes_below_its_row() {
        let rows = [("forecast", 8, ""), ("analysis", 2, "held: dcctl release 7 lets it begin")];
        assert_eq!(
            drawn(&rows, &["reason", "cores", "nodes"], 26),
            "NAME      CORES  REASON\nforecast      8  -\nanalysis      2\n    held: dcctl release 7\n    lets it begin\n"
        );
    }

    #[test]
    fn a_long_name_pushes_the_rest_of_its_row_down() {
        let rows = [("a-name-that-is-much-too-long-for-this", 8, "")];
        assert_eq!(
            drawn(&rows, &["reason"], 40),
            format!("NAME{:24}CORES  NODES\n{}\n{:32}8      4\n", "", rows[0].0, "")
        );
    }

    #[test]
    fn too_many_columns_become_paragraphs() {
        assert_eq!(drawn(&[("ocean", 8, "")], &[], 22), "NAME=ocean CORES=8\n    NODES=4\n");
    }

    #[test]
    fn at_every_width_lines_fit_and_words_that_can_stay_whole_do() {
        let rows = [
            ("海洋模型の長い名前", 123_456, "waits for 2 nodes with 64 free cores; job 1234567 is before it"),
            ("a-name-that-is-much-too-long-for-this", 1, "n1,n2,n3,n4,n5,n6,n7,n8,n9,n10,n11,n12,n13,n14"),
        ];
        for width in 1..140 {
            let text = drawn(&rows, &["nodes"], width);
            assert!(width < 6 || text.lines().all(|line| line.width() <= width), "{width}:\n{text}");
            let words = rows.iter().flat_map(|row| row.2.split(' ').chain([row.0]));
            for word in words.filter(|word| word.width() + INDENT + "REASON=".len() <= width) {
                assert!(text.contains(word), "{width}: {word}:\n{text}");
            }
        }
    }
}
