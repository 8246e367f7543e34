//! Text drawing: width and character set of the output, boxes, and columns.

use std::ffi::OsStr;

/// The maximum width of a diagram, in columns; longer lines are hard to follow.
const DIAGRAM_WIDTH_MAX: usize = 160;
/// The minimum width, in columns, at which a diagram is still readable.
const DIAGRAM_WIDTH_MIN: usize = 40;

/// The width and character set with which text diagrams are drawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TextCanvas {
    pub width: usize,
    /// Whether box-drawing characters can be used, rather than only ASCII.
    pub has_box_chars: bool,
}

impl TextCanvas {
    /// Uses the width of the terminal at standard output, or 80 columns without one, and the locale's
    /// character set.
    #[must_use]
    pub fn for_terminal<'a>(var: impl Fn(&str) -> Option<&'a OsStr>) -> Self {
        let terminal = terminal_size::terminal_size_of(std::io::stdout());
        let width = terminal
            .map_or(80, |(width, _)| usize::from(width.0))
            .clamp(DIAGRAM_WIDTH_MIN, DIAGRAM_WIDTH_MAX);
        Self { width, has_box_chars: is_utf8_locale(var) }
    }

    /// Draws a box around lines. The lines and the title are cut to the width.
    #[must_use]
    pub fn draw_box(self, title: &str, lines: Vec<String>, width: usize) -> Vec<String> {
        let (down, corners) =
            if self.has_box_chars { ("│", ["┌", "┐", "└", "┘"]) } else { ("|", ["+"; 4]) };
        let inner = width.saturating_sub(4);
        let mut out = vec![self.horizontal_rule(corners[0], title, corners[1], width)];
        for line in lines {
            let line = self.truncate(&line, inner);
            out.push(format!(
                "{down} {line}{} {down}",
                " ".repeat(inner.saturating_sub(line.chars().count()))
            ));
        }
        out.push(self.horizontal_rule(corners[2], "", corners[3], width));
        out
    }

    /// A horizontal line with a title in it.
    #[must_use]
    pub fn horizontal_rule(self, left: &str, title: &str, right: &str, width: usize) -> String {
        let across = if self.has_box_chars { "─" } else { "-" };
        let title = match title {
            "" => String::new(),
            title => format!("{across} {} ", self.truncate(title, width.saturating_sub(6))),
        };
        let ends = left.chars().count() + right.chars().count();
        let rest = width.saturating_sub(title.chars().count() + ends);
        format!("{left}{title}{}{right}", across.repeat(rest))
    }

    /// Arranges entries in columns, filled downwards; an entry wider than `column` gets a line of its own.
    #[must_use]
    pub fn arrange_in_columns(self, entries: &[String], column: usize, width: usize) -> Vec<String> {
        let count = (width + 3) / (column + 3).max(1);
        let mut out = Vec::new();
        let mut at = 0;
        while at < entries.len() {
            let is_wide = |entry: &String| entry.chars().count() > column || count < 2;
            let narrow = entries[at..].iter().take_while(|entry| !is_wide(entry)).count();
            if narrow == 0 {
                out.push(entries[at].clone());
                at += 1;
                continue;
            }
            let rows = narrow.div_ceil(count);
            let part = &entries[at..at + narrow];
            for row in 0..rows {
                let line: Vec<String> =
                    part.iter().skip(row).step_by(rows).map(|e| format!("{e:<column$}")).collect();
                out.push(line.join("   ").trim_end().to_owned());
            }
            at += narrow;
        }
        out
    }

    fn truncate(self, line: &str, width: usize) -> String {
        if line.chars().count() <= width {
            return line.to_owned();
        }
        let dots = if self.has_box_chars { "…" } else { "..." };
        let prefix: String = line.chars().take(width.saturating_sub(dots.chars().count())).collect();
        prefix + dots
    }
}

/// Whether the locale uses UTF-8: decided by the first locale variable that is set.
fn is_utf8_locale<'a>(var: impl Fn(&str) -> Option<&'a OsStr>) -> bool {
    let mut set =
        ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().filter_map(|name| var(name).filter(|v| !v.is_empty()));
    let locale = set.next().map(|locale| locale.to_string_lossy().to_lowercase()).unwrap_or_default();
    locale.contains("utf-8") || locale.contains("utf8")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASCII: TextCanvas = TextCanvas { width: 40, has_box_chars: false };

    #[test]
    fn box_truncates_long_lines() {
        let lines =
            ASCII.draw_box("a title", vec!["one".to_owned(), "longer than there is room".to_owned()], 20);
        let expected =
            ["+- a title --------+", "| one              |", "| longer than t... |", "+------------------+"];
        assert_eq!(lines, expected);
        let boxes = TextCanvas { has_box_chars: true, ..ASCII }.draw_box("", vec!["x".to_owned()], 6);
        assert_eq!(boxes, ["┌────┐", "│ x  │", "└────┘"]);
        assert_eq!(ASCII.draw_box("a very long title", Vec::new(), 14)[0], "+- a ver... -+");
    }

    #[test]
    fn columns_are_filled_downwards() {
        let entries = ["a", "b", "c", "d", "e", "a wide one", "f"].map(str::to_owned);
        assert_eq!(ASCII.arrange_in_columns(&entries, 3, 9), ["a     d", "b     e", "c", "a wide one", "f"]);
        assert_eq!(ASCII.arrange_in_columns(&entries[..2], 3, 4), ["a", "b"], "too narrow for two");
    }

    #[test]
    fn utf8_is_detected_from_locale_variables() {
        let of = |set: &'static [(&str, &str)]| {
            is_utf8_locale(|name| set.iter().find(|(n, _)| *n == name).map(|(_, value)| OsStr::new(*value)))
        };
        assert!(of(&[("LANG", "de_DE.UTF-8")]) && of(&[("LC_ALL", ""), ("LC_CTYPE", "C.utf8")]));
        assert!(!of(&[]) && !of(&[("LANG", "C")]) && !of(&[("LC_ALL", "C"), ("LANG", "C.UTF-8")]));
    }
}
