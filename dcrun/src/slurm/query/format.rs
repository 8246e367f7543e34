//! The `-o` and `-O` formats and the `--sort` lists of squeue and sinfo.

use crate::commands::filter;
use dc_cli::Failed;
use dc_model::shown::{plain, shown};
use std::cmp::Ordering;
use std::io::{self, Write};

/// The width of a `-O` field that specifies none.
const LONG_WIDTH: usize = 20;

pub struct Field<R> {
    /// The field's letter in `-o`, or a space if it has none.
    pub letter: char,
    /// The field's name in `-O`, matched case-insensitively.
    pub name: &'static str,
    pub header: &'static str,
    pub text: fn(&R) -> String,
}

pub const fn field<R>(
    letter: char,
    name: &'static str,
    header: &'static str,
    text: fn(&R) -> String,
) -> Field<R> {
    Field { letter, name, header, text }
}

pub struct Column<R: 'static> {
    pub field: &'static Field<R>,
    /// The column's width; 0 means as wide as the value.
    pub width: usize,
    is_right: bool,
    suffix: String,
}

pub struct Format<R: 'static> {
    prefix: String,
    pub columns: Vec<Column<R>>,
}

/// Splits `.12rest` into right alignment, width and the remaining text.
fn size(text: &str) -> Option<(bool, usize, &str)> {
    let digits = text.strip_prefix('.').unwrap_or(text);
    let (number, rest) = digits.split_at(digits.bytes().take_while(u8::is_ascii_digit).count());
    let width = if number.is_empty() { 0 } else { number.parse::<u16>().ok()? };
    Some((text.starts_with('.'), width.into(), rest))
}

fn invalid(what: &str, given: &str) -> Failed {
    Failed::own(format!("Invalid {what} format specification: {}", shown(given)))
}

/// Escapes another user's text so that it is safe to print on a terminal.
pub fn harmless(text: String) -> String {
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) { text } else { plain(&text) }
}

impl<R> Format<R> {
    /// Parses a `-o` format such as `%.18i %j`. `what` names the kind of row in error messages.
    pub fn short(given: &str, fields: &'static [Field<R>], what: &str) -> Result<Self, Failed> {
        if given == "%all" {
            let all: Vec<_> =
                fields.iter().filter(|it| it.letter != ' ').map(|it| format!("%{}", it.letter)).collect();
            return Self::short(&all.join("|"), fields, what);
        }
        let mut pieces = given.split('%');
        let prefix = pieces.next().unwrap_or_default().to_owned();
        let column = |piece: &str| {
            let (is_right, width, rest) = size(piece)?;
            let field = fields.iter().find(|field| field.letter != ' ' && rest.starts_with(field.letter))?;
            Some(Column { field, width, is_right, suffix: rest[1..].to_owned() })
        };
        let pieces = pieces.filter(|piece| !piece.is_empty());
        let columns = pieces.map(|piece| column(piece).ok_or_else(|| invalid(what, &format!("%{piece}"))));
        Ok(Self { prefix, columns: columns.collect::<Result<_, _>>()? })
    }

    /// Parses a `-O` format such as `JobID:.12|,Name`.
    pub fn long(given: &str, fields: &'static [Field<R>], what: &str) -> Result<Self, Failed> {
        if given.eq_ignore_ascii_case("all") {
            return Self::short("%all", fields, what);
        }
        let column = |item: &str| {
            let (name, (is_right, width, suffix)) = match item.split_once(':') {
                Some((name, rest)) => (name, size(rest)?),
                None => (item, (false, LONG_WIDTH, "")),
            };
            let field = fields.iter().find(|field| field.name.eq_ignore_ascii_case(name.trim()))?;
            Some(Column { field, width, is_right, suffix: suffix.to_owned() })
        };
        let items = given.split(',').filter(|item| !item.is_empty());
        let columns = items.map(|item| column(item).ok_or_else(|| invalid(what, item)));
        Ok(Self { prefix: String::new(), columns: columns.collect::<Result<_, _>>()? })
    }

    /// Whether a column shows one of these fields.
    pub fn has(&self, names: &[&str]) -> bool {
        self.columns.iter().any(|column| names.contains(&column.field.name))
    }

    pub fn header(&self, out: &mut dyn Write) -> io::Result<()> {
        self.line(out, |field| field.header.to_owned())
    }

    pub fn row(&self, out: &mut dyn Write, row: &R) -> io::Result<()> {
        self.line(out, |field| harmless((field.text)(row)))
    }

    fn line(&self, out: &mut dyn Write, text: impl Fn(&Field<R>) -> String) -> io::Result<()> {
        let mut line = self.prefix.clone();
        for Column { field, width, is_right, suffix } in &self.columns {
            let mut text = text(field);
            if let Some((end, _)) = text.char_indices().nth(*width).filter(|_| *width > 0) {
                text.truncate(end);
            }
            let padding = " ".repeat(width.saturating_sub(text.chars().count()));
            line.extend(if *is_right { [&*padding, &text, suffix] } else { [&*text, &padding, suffix] });
        }
        line.push('\n');
        out.write_all(line.as_bytes())
    }
}

/// The keys of `--sort`: each field, with whether it is descending.
pub struct Sort<R: 'static>(Vec<(&'static Field<R>, bool)>);

impl<R> Sort<R> {
    pub fn parse(given: &str, fields: &'static [Field<R>]) -> Result<Self, Failed> {
        let (mut keys, mut falls) = (Vec::new(), false);
        for letter in given.chars().filter(|letter| !", +".contains(*letter)) {
            match fields.iter().find(|field| field.letter == letter) {
                Some(field) => keys.push((field, std::mem::take(&mut falls))),
                None if letter == '-' => falls = true,
                None => return Err(Failed::own(format!("Invalid sort specification: {}", shown(given)))),
            }
        }
        Ok(Self(keys))
    }

    /// Sorts rows stably. `number` returns a numeric key for fields whose text does not sort, such as durations.
    pub fn apply(&self, rows: Vec<R>, number: impl Fn(char, &R) -> Option<u64>) -> Vec<R> {
        let key = |field: &Field<R>, row: &R| match number(field.letter, row) {
            Some(number) => (number, Vec::new()),
            None => (0, filter::natural(&(field.text)(row))),
        };
        let keys = |row: &R| self.0.iter().map(|(field, _)| key(field, row)).collect::<Vec<_>>();
        let mut keyed: Vec<_> = rows.into_iter().map(|row| (keys(&row), row)).collect();
        keyed.sort_by(|(a, _), (b, _)| {
            let orders = a
                .iter()
                .zip(b)
                .zip(&self.0)
                .map(|((a, b), (_, falls))| if *falls { b.cmp(a) } else { a.cmp(b) });
            orders.fold(Ordering::Equal, Ordering::then)
        });
        keyed.into_iter().map(|(_, row)| row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: &[Field<&str>] = &[
        field('j', "Name", "NAME", |row| (*row).to_owned()),
        field('i', "JobID", "JOBID", |_| "1".to_owned()),
    ];

    #[test]
    fn widths_cut_and_pad() {
        let draw = |format: Result<Format<&'static str>, Failed>, row| {
            let (format, mut out) = (format.ok()?, Vec::new());
            format.header(&mut out).and_then(|()| format.row(&mut out, &row)).unwrap();
            String::from_utf8(out).ok()
        };
        let short = |given| draw(Format::short(given, FIELDS, "job"), "ocean");
        assert_eq!(short("x%5i y%.3j%%i %").unwrap(), "xJOBID yNAMJOBID \nx1     yoce1 \n");
        assert_eq!(short("%all").unwrap(), "NAME|JOBID\nocean|1\n");
        for bad in ["%1 %i", "%é", "%99999999999999999999i", "%."] {
            assert_eq!(short(bad), None, "{bad}");
        }
        let long = draw(Format::long("jobid,name:.3x,NAME:\x1f,Name:", FIELDS, "job"), "é\nab");
        assert_eq!(
            long.unwrap(),
            format!("{:20}NAMxNAME\x1fNAME\n{:20}é\\nxé\\nab\x1fé\\nab\n", "JOBID", "1")
        );
    }

    #[test]
    fn keys_rise_and_fall() {
        let sorted =
            |given| Sort::parse(given, FIELDS).ok().map(|it| it.apply(vec!["a10", "b", "a9"], |_, _| None));
        assert_eq!(sorted("i,+j").unwrap(), ["a9", "a10", "b"]);
        assert_eq!(sorted("-j").unwrap(), ["b", "a10", "a9"]);
        assert_eq!(sorted("x"), None);
    }
}
