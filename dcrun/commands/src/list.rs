//! The options that all lists share, and the forms in which they are printed.

use super::{CliError, CommandPrinter, to_json_line, watch};
use dc_cli::columns::{TableColumn, select_columns};
use dc_cli::table;
use dc_model::syntax::escape::{escape_controls, escape_formula};
use serde_json::{Value, json};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ListFormArgs {
    /// Columns, with commas between [also: --format]
    #[arg(short = 'o', long, alias = "format", value_name = "COLUMNS")]
    pub output: Option<String>,
    /// A | between columns
    #[arg(short = 'P', long, group = "form")]
    parsable2: bool,
    /// CSV
    #[arg(long, group = "form")]
    csv: bool,
    /// One JSON document
    #[arg(long, group = "form", conflicts_with_all = ["output", "noheader"])]
    pub json: bool,
}

/// The options of dcqueue and dcinfo, whose `-h` is that of squeue and sinfo.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ListOutputArgs {
    #[command(flatten)]
    pub form: ListFormArgs,
    /// Only rows: no header, no summary
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Show it again every so many seconds, until a signal ends it
    #[arg(short = 'i', long, value_name = "SECONDS", value_parser = watch::parse_interval_seconds)]
    pub iterate: Option<std::time::Duration>,
    /// More columns
    #[arg(short, long)]
    long: bool,
}

/// The options of dcctl's lists.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct CtlListArgs {
    #[command(flatten)]
    form: ListFormArgs,
    /// No header
    #[arg(short, long)]
    noheader: bool,
}

/// The columns of a list that `-o` does not name.
pub(crate) struct ColumnPresets {
    /// In a pipe. Scripts count on these.
    pub piped: &'static str,
    pub long: &'static str,
    pub terminal: &'static str,
    /// Those of `terminal` that give way where it is narrow, the most useful first.
    pub optional: &'static [&'static str],
}

pub(crate) enum TableForm {
    Aligned,
    Csv,
    /// Cells with the first text between them, and the second after the last.
    Delimited(String, String),
}

/// A list's columns, and how they are printed.
pub(crate) struct ListLayout<'a, R> {
    pub columns: Vec<&'a TableColumn<R>>,
    pub optional: &'static [&'static str],
    pub form: TableForm,
    pub has_header: bool,
}

impl ListFormArgs {
    fn table_form(&self) -> TableForm {
        match (self.csv, self.parsable2) {
            (true, _) => TableForm::Csv,
            (_, true) => TableForm::Delimited("|".to_owned(), String::new()),
            _ => TableForm::Aligned,
        }
    }
}

impl ListOutputArgs {
    pub(crate) fn layout<'a, R>(
        &self,
        all: &'a [TableColumn<R>],
        presets: &ColumnPresets,
    ) -> Result<ListLayout<'a, R>, CliError> {
        let form = self.form.table_form();
        let (names, optional) = match (&self.form.output, &form) {
            (Some(names), _) => (names.as_str(), &[][..]),
            _ if self.long => (presets.long, &[][..]),
            (_, TableForm::Aligned) if table::terminal_width().is_some() => {
                (presets.terminal, presets.optional)
            }
            _ => (presets.piped, &[][..]),
        };
        Ok(ListLayout { columns: select_columns(all, names)?, optional, form, has_header: !self.noheader })
    }
}

impl CtlListArgs {
    /// Prints a list whose JSON is called `name`. Without `-o` it has the columns that `is_usual` accepts.
    pub(crate) fn print<R>(
        &self,
        printer: &mut CommandPrinter<'_>,
        (all, is_usual): (&[TableColumn<R>], &dyn Fn(usize) -> bool),
        rows: &[R],
        (name, object): (&str, impl Fn(&R) -> Value),
    ) -> Result<u8, CliError> {
        let columns = match &self.form.output {
            Some(names) => select_columns(all, names)?,
            None => (0..all.len()).filter(|at| is_usual(*at)).map(|at| &all[at]).collect(),
        };
        let layout =
            ListLayout { columns, optional: &[], form: self.form.table_form(), has_header: !self.noheader };
        printer.print_raw(&match self.form.json {
            true => to_json_line(&json!({ "v": 1, name: rows.iter().map(object).collect::<Vec<_>>() }))?,
            false => layout.render(rows)?,
        })?;
        Ok(0)
    }
}

impl<R> ListLayout<'_, R> {
    pub(crate) fn has_any(&self, names: &[&str]) -> bool {
        self.columns.iter().any(|column| names.contains(&column.name))
    }

    /// Whether totals follow the rows.
    pub(crate) fn has_summary(&self) -> bool {
        self.has_header && matches!(self.form, TableForm::Aligned)
    }

    pub(crate) fn render(&self, rows: &[R]) -> Result<String, CliError> {
        let columns = &self.columns;
        let names = columns.iter().map(|column| column.name.to_owned());
        let header = if self.has_header { Some(names.collect()) } else { None };
        let cells = |row| {
            let texts = columns.iter().map(|column| escape_controls(&(column.format_cell)(row)).to_string());
            texts.collect::<Vec<_>>()
        };
        let lines = header.into_iter().chain(rows.iter().map(cells));
        match &self.form {
            TableForm::Aligned => Ok(table::render_table(columns, rows, self.has_header, self.optional)),
            TableForm::Csv => {
                let mut csv = csv::Writer::from_writer(Vec::new());
                for line in lines {
                    csv.write_record(line.iter().map(|cell| escape_formula(cell.as_bytes())))?;
                }
                csv.flush()?;
                Ok(String::from_utf8_lossy(csv.get_ref()).into_owned())
            }
            TableForm::Delimited(delimiter, end) => {
                let escaped = delimiter.escape_unicode().to_string();
                let line = |cells: Vec<String>| {
                    let cells: Vec<_> = cells.iter().map(|cell| cell.replace(delimiter, &escaped)).collect();
                    cells.join(delimiter) + end + "\n"
                };
                Ok(lines.map(line).collect())
            }
        }
    }
}
