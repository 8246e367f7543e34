//! The `-o` and `-O` formats and the `--sort` lists of squeue and sinfo.

use dc_cli::CliError;
use dc_model::syntax::escape::{escape_controls, escaped};
use dcrun_commands::filter;
use std::cmp::Ordering;
use std::io::{self, Write};

/// The width of a `-O` field that specifies none.
const DEFAULT_FIELD_WIDTH: usize = 20;

pub(crate) struct SlurmFormatField<R> {
    /// The field's letter in `-o`, or a space if it has none.
    pub letter: char,
    /// The field's name in `-O`, matched case-insensitively.
    pub name: &'static str,
    pub header: &'static str,
    pub format_value: fn(&R) -> String,
}

pub(crate) const fn field<R>(
    letter: char,
    name: &'static str,
    header: &'static str,
    format_value: fn(&R) -> String,
) -> SlurmFormatField<R> {
    SlurmFormatField { letter, name, header, format_value }
}

pub(crate) struct SlurmFormatColumn<R: 'static> {
    pub field: &'static SlurmFormatField<R>,
    /// The column's width; 0 means as wide as the value.
    pub width: usize,
    is_right_aligned: bool,
    suffix: String,
}

pub(crate) struct SlurmOutputFormat<R: 'static> {
    prefix: String,
    pub columns: Vec<SlurmFormatColumn<R>>,
}

/// Splits a format specifier such as `.12rest` into its right-alignment flag, its width and the remaining text.
fn parse_width(text: &str) -> Option<(bool, usize, &str)> {
    let digits = text.strip_prefix('.').unwrap_or(text);
    let (number, rest) = digits.split_at(digits.bytes().take_while(u8::is_ascii_digit).count());
    let width = if number.is_empty() { 0 } else { number.parse::<u16>().ok()? };
    Some((text.starts_with('.'), width.into(), rest))
}

fn invalid_format_error(what: &str, given: &str) -> CliError {
    CliError::message(format!("Invalid {what} format specification: {}", escaped(given)))
}

/// Escapes another user's text so that it is safe to print on a terminal.
pub(crate) fn escape_for_terminal(text: String) -> String {
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) { text } else { escape_controls(&text) }
}

impl<R> SlurmOutputFormat<R> {
    /// Parses a `-o` format such as `%.18i %j`. `what` names the kind of row in error messages.
    pub(crate) fn parse_letter_format(
        given: &str,
        fields: &'static [SlurmFormatField<R>],
        what: &str,
    ) -> Result<Self, CliError> {
        if given == "%all" {
            let all: Vec<_> =
                fields.iter().filter(|it| it.letter != ' ').map(|it| format!("%{}", it.letter)).collect();
            return Self::parse_letter_format(&all.join("|"), fields, what);
        }
        let mut pieces = given.split('%');
        let prefix = pieces.next().unwrap_or_default().to_owned();
        let column = |piece: &str| {
            let (is_right_aligned, width, rest) = parse_width(piece)?;
            let field = fields.iter().find(|field| field.letter != ' ' && rest.starts_with(field.letter))?;
            Some(SlurmFormatColumn { field, width, is_right_aligned, suffix: rest[1..].to_owned() })
        };
        let pieces = pieces.filter(|piece| !piece.is_empty());
        let columns =
            pieces.map(|piece| column(piece).ok_or_else(|| invalid_format_error(what, &format!("%{piece}"))));
        Ok(Self { prefix, columns: columns.collect::<Result<_, _>>()? })
    }

    /// Parses a `-O` format such as `JobID:.12|,Name`.
    pub(crate) fn parse_name_format(
        given: &str,
        fields: &'static [SlurmFormatField<R>],
        what: &str,
    ) -> Result<Self, CliError> {
        if given.eq_ignore_ascii_case("all") {
            return Self::parse_letter_format("%all", fields, what);
        }
        let column = |item: &str| {
            let (name, (is_right_aligned, width, suffix)) = match item.split_once(':') {
                Some((name, rest)) => (name, parse_width(rest)?),
                None => (item, (false, DEFAULT_FIELD_WIDTH, "")),
            };
            let field = fields.iter().find(|field| field.name.eq_ignore_ascii_case(name.trim()))?;
            Some(SlurmFormatColumn { field, width, is_right_aligned, suffix: suffix.to_owned() })
        };
        let items = given.split(',').filter(|item| !item.is_empty());
        let columns = items.map(|item| column(item).ok_or_else(|| invalid_format_error(what, item)));
        Ok(Self { prefix: String::new(), columns: columns.collect::<Result<_, _>>()? })
    }

    /// Whether a column shows one of these fields.
    pub(crate) fn has_any_field(&self, names: &[&str]) -> bool {
        self.columns.iter().any(|column| names.contains(&column.field.name))
    }

    pub(crate) fn write_header(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_line(out, |field| field.header.to_owned())
    }

    pub(crate) fn write_row(&self, out: &mut dyn Write, row: &R) -> io::Result<()> {
        self.write_line(out, |field| escape_for_terminal((field.format_value)(row)))
    }

    fn write_line(
        &self,
        out: &mut dyn Write,
        text: impl Fn(&SlurmFormatField<R>) -> String,
    ) -> io::Result<()> {
        let mut line = self.prefix.clone();
        for SlurmFormatColumn { field, width, is_right_aligned, suffix } in &self.columns {
            let mut text = text(field);
            if let Some((end, _)) = text.char_indices().nth(*width).filter(|_| *width > 0) {
                text.truncate(end);
            }
            let padding = " ".repeat(width.saturating_sub(text.chars().count()));
            line.extend(if *is_right_aligned {
                [&*padding, &text, suffix]
            } else {
                [&*text, &padding, suffix]
            });
        }
        line.push('\n');
        out.write_all(line.as_bytes())
    }
}

/// The keys of `--sort`: each field, with whether it is descending.
pub(crate) struct SlurmSortKeys<R: 'static>(Vec<(&'static SlurmFormatField<R>, bool)>);

impl<R> SlurmSortKeys<R> {
    pub(crate) fn parse(given: &str, fields: &'static [SlurmFormatField<R>]) -> Result<Self, CliError> {
        let (mut keys, mut is_descending) = (Vec::new(), false);
        for letter in given.chars().filter(|letter| !", +".contains(*letter)) {
            match fields.iter().find(|field| field.letter == letter) {
                Some(field) => keys.push((field, std::mem::take(&mut is_descending))),
                None if letter == '-' => is_descending = true,
                None => {
                    return Err(CliError::message(format!("Invalid sort specification: {}", escaped(given))));
                }
            }
        }
        Ok(Self(keys))
    }

    /// Sorts rows stably. `number` returns a numeric key for fields whose text does not sort, such as durations.
    pub(crate) fn sort_rows(&self, rows: Vec<R>, number: impl Fn(char, &R) -> Option<u64>) -> Vec<R> {
        let key = |field: &SlurmFormatField<R>, row: &R| match number(field.letter, row) {
            Some(number) => (number, Vec::new()),
            None => (0, filter::natural_sort_key(&(field.format_value)(row))),
        };
        let keys = |row: &R| self.0.iter().map(|(field, _)| key(field, row)).collect::<Vec<_>>();
        let mut keyed: Vec<_> = rows.into_iter().map(|row| (keys(&row), row)).collect();
        keyed.sort_by(|(a, _), (b, _)| {
            let orders = a
                .iter()
                .zip(b)
                .zip(&self.0)
                .map(|((a, b), (_, is_descending))| if *is_descending { b.cmp(a) } else { a.cmp(b) });
            orders.fold(Ordering::Equal, Ordering::then)
        });
        keyed.into_iter().map(|(_, row)| row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: &[SlurmFormatField<&str>] = &[
        field('j', "Name", "NAME", |row| (*row).to_owned()),
        field('i', "JobID", "JOBID", |_| "1".to_owned()),
    ];

    #[test]
    fn format_widths_truncate_and_pad() {
        let draw = |format: Result<SlurmOutputFormat<&'static str>, CliError>, row| {
            let (format, mut out) = (format.ok()?, Vec::new());
            format.write_header(&mut out).and_then(|()| format.write_row(&mut out, &row)).unwrap();
            String::from_utf8(out).ok()
        };
        let short = |given| draw(SlurmOutputFormat::parse_letter_format(given, FIELDS, "job"), "ocean");
        assert_eq!(short("x%5i y%.3j%%i %").unwrap(), "xJOBID yNAMJOBID \nx1     yoce1 \n");
        assert_eq!(short("%all").unwrap(), "NAME|JOBID\nocean|1\n");
        for bad in ["%1 %i", "%é", "%99999999999999999999i", "%."] {
            assert_eq!(short(bad), None, "{bad}");
        }
        let long = draw(
            SlurmOutputFormat::parse_name_format("jobid,name:.3x,NAME:\x1f,Name:", FIELDS, "job"),
            "é\nab",
        );
        assert_eq!(
            long.unwrap(),
            format!("{:20}NAMxNAME\x1fNAME\n{:20}é\\nxé\\nab\x1fé\\nab\n", "JOBID", "1")
        );
    }

    #[test]
    fn sort_keys_support_both_directions() {
        let sorted = |given| {
            SlurmSortKeys::parse(given, FIELDS)
                .ok()
                .map(|it| it.sort_rows(vec!["a10", "b", "a9"], |_, _| None))
        };
        assert_eq!(sorted("i,+j").unwrap(), ["a9", "a10", "b"]);
        assert_eq!(sorted("-j").unwrap(), ["b", "a10", "a9"]);
        assert_eq!(sorted("x"), None);
    }
}
