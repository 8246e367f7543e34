//! The table format of sacct, sacctmgr, sreport, sshare and sstat: `--format=Name%20`, a line of dashes, and the parsable forms.

use super::format::escape_for_terminal;
use dc_cli::CliError;
use dc_model::syntax::escape::escaped;
use std::io::{self, Write};

pub(crate) struct SlurmTableField<R> {
    pub name: &'static str,
    /// The default column width. A negative width aligns left.
    pub width: i16,
    pub format_value: fn(&R) -> String,
}

pub(crate) const fn field<R>(
    name: &'static str,
    width: i16,
    format_value: fn(&R) -> String,
) -> SlurmTableField<R> {
    SlurmTableField { name, width, format_value }
}

#[derive(clap::Args, Debug)]
pub(crate) struct SlurmTableStyle {
    /// No header
    #[arg(short, long)]
    pub noheader: bool,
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

pub(crate) struct SlurmTable<R: 'static>(Vec<(&'static SlurmTableField<R>, i16)>);

impl<R> SlurmTable<R> {
    /// Parses a `--format` list. Field names are case-insensitive and may be abbreviated.
    pub(crate) fn parse(given: &str, fields: &'static [SlurmTableField<R>]) -> Result<Self, CliError> {
        if given.eq_ignore_ascii_case("all") {
            return Ok(Self(fields.iter().map(|field| (field, field.width)).collect()));
        }
        let column = |item: &str| {
            let (name, width) = match item.split_once('%') {
                Some((name, width)) => (name, Some(width.parse().ok()?)),
                None => (item, None),
            };
            let has_prefix = |field: &&SlurmTableField<R>| match field.name.get(..name.len()) {
                // A blank would separate two fields, so an underscore stands for it.
                Some(prefix) => prefix.replace(' ', "_").eq_ignore_ascii_case(name),
                None => false,
            };
            let field =
                fields.iter().filter(has_prefix).min_by_key(|field| field.name.len() != name.len())?;
            Some((field, width.unwrap_or(field.width)))
        };
        let items = given.split([',', ' ']).filter(|item| !item.is_empty());
        let invalid = |item| CliError::message(format!("Invalid field requested: \"{}\"", escaped(item)));
        items.map(|item| column(item).ok_or_else(|| invalid(item))).collect::<Result<_, _>>().map(Self)
    }

    /// Prints the names of the fields, for `--helpformat`.
    pub(crate) fn write_names(out: &mut dyn Write, fields: &[SlurmTableField<R>]) -> io::Result<()> {
        let line = |names: &[SlurmTableField<R>]| {
            names.iter().map(|it| format!("{:20}", it.name)).collect::<String>()
        };
        fields.chunks(4).try_for_each(|names| writeln!(out, "{}", line(names)))
    }

    pub(crate) fn has_any_field(&self, names: &[&str]) -> bool {
        self.0.iter().any(|(field, _)| names.contains(&field.name))
    }

    /// Aligns the column of this field to the left, so that its indents show, unless it was given a width.
    pub(crate) fn align_as_tree(&mut self, name: &str) {
        for (_, width) in
            self.0.iter_mut().filter(|(field, width)| field.name == name && *width == field.width)
        {
            *width = -20;
        }
    }

    /// Widens the columns of these fields to the longest of their values, so that no number is cut.
    pub(crate) fn fit(&mut self, names: &[&str], rows: &[R]) {
        for (field, width) in
            self.0.iter_mut().filter(|(field, width)| names.contains(&field.name) && *width > 0)
        {
            let longest = rows.iter().map(|row| (field.format_value)(row).len()).max().unwrap_or(0);
            *width = i16::try_from(longest).unwrap_or(i16::MAX).max(*width);
        }
    }

    pub(crate) fn write_rows(
        &self,
        out: &mut dyn Write,
        style: &SlurmTableStyle,
        rows: impl IntoIterator<Item = R>,
    ) -> io::Result<()> {
        if !style.noheader {
            self.write_line(out, style, |field, width| field.name.chars().take(width).collect())?;
            if !(style.parsable || style.parsable2) {
                self.write_line(out, style, |_, width| "-".repeat(width))?;
            }
        }
        for row in rows {
            self.write_line(out, style, |field, width| {
                let text = escape_for_terminal((field.format_value)(&row));
                if text.chars().count() > width {
                    text.chars().take(width - 1).chain(['+']).collect()
                } else {
                    text
                }
            })?;
        }
        Ok(())
    }

    fn write_line(
        &self,
        out: &mut dyn Write,
        style: &SlurmTableStyle,
        text: impl Fn(&SlurmTableField<R>, usize) -> String,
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
