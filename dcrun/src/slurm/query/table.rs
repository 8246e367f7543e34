//! The table format of sacct, sacctmgr and sshare: `--format=Name%20`, a line of dashes, and the parsable forms.

use super::format::harmless;
use dc_cli::Failed;
use dc_model::shown::shown;
use std::io::{self, Write};

pub struct Field<R> {
    pub name: &'static str,
    /// The default column width. A negative width aligns left.
    pub width: i16,
    pub text: fn(&R) -> String,
}

pub const fn field<R>(name: &'static str, width: i16, text: fn(&R) -> String) -> Field<R> {
    Field { name, width, text }
}

#[derive(clap::Args, Debug)]
pub struct Style {
    /// No header
    #[arg(short, long)]
    noheader: bool,
    /// A | after each column
    #[arg(short, long)]
    parsable: bool,
    /// A | between columns
    #[arg(short = 'P', long)]
    parsable2: bool,
    /// The delimiter instead of |
    #[arg(long, value_name = "TEXT", default_value = "|", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    delimiter: String,
}

pub struct Table<R: 'static>(Vec<(&'static Field<R>, i16)>);

impl<R> Table<R> {
    /// Parses a `--format` list. Field names are case-insensitive and may be abbreviated.
    pub fn parse(given: &str, fields: &'static [Field<R>]) -> Result<Self, Failed> {
        if given.eq_ignore_ascii_case("all") {
            return Ok(Self(fields.iter().map(|field| (field, field.width)).collect()));
        }
        let column = |item: &str| {
            let (name, width) =
                item.split_once('%').map_or((item, None), |(name, width)| (name, Some(width)));
            let begins = |field: &&Field<R>| {
                field.name.get(..name.len()).is_some_and(|it| it.eq_ignore_ascii_case(name))
            };
            let field = fields.iter().filter(begins).min_by_key(|field| field.name.len() != name.len())?;
            Some((field, width.map_or(Some(field.width), |width| width.parse().ok())?))
        };
        let items = given.split([',', ' ']).filter(|item| !item.is_empty());
        let invalid = |item| Failed::own(format!("Invalid field requested: \"{}\"", shown(item)));
        items.map(|item| column(item).ok_or_else(|| invalid(item))).collect::<Result<_, _>>().map(Self)
    }

    pub fn has(&self, names: &[&str]) -> bool {
        self.0.iter().any(|(field, _)| names.contains(&field.name))
    }

    pub fn draw(
        &self,
        out: &mut dyn Write,
        style: &Style,
        rows: impl IntoIterator<Item = R>,
    ) -> io::Result<()> {
        if !style.noheader {
            self.line(out, style, |field, width| field.name.chars().take(width).collect())?;
            if !(style.parsable || style.parsable2) {
                self.line(out, style, |_, width| "-".repeat(width))?;
            }
        }
        for row in rows {
            self.line(out, style, |field, width| {
                let text = harmless((field.text)(&row));
                if text.chars().count() > width {
                    text.chars().take(width - 1).chain(['+']).collect()
                } else {
                    text
                }
            })?;
        }
        Ok(())
    }

    fn line(
        &self,
        out: &mut dyn Write,
        style: &Style,
        text: impl Fn(&Field<R>, usize) -> String,
    ) -> io::Result<()> {
        if style.parsable || style.parsable2 {
            let escaped = style.delimiter.escape_unicode().to_string();
            let cell = |field| text(field, usize::MAX).replace(&style.delimiter, &escaped);
            let cells: Vec<_> = self.0.iter().map(|(field, _)| cell(field)).collect();
            let end = if style.parsable2 { "" } else { &style.delimiter };
            return writeln!(out, "{}{end}", cells.join(&style.delimiter));
        }
        for (field, signed) in &self.0 {
            let width = usize::from(if *signed == 0 { field.width } else { *signed }.unsigned_abs());
            let text = text(field, width);
            if *signed < 0 { write!(out, "{text:<width$} ")? } else { write!(out, "{text:>width$} ")? }
        }
        writeln!(out)
    }
}
