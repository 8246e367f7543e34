//! `dcacct`: reports the resource usage of jobs, per job or summed.

mod columns;
mod query;
mod selection;

pub use query::parse_query_time;

use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, to_json_line};
use clap::Parser;
use dc_cli::columns::{TableColumn, select_columns};
use dc_cli::table;
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingRow, AccountingTotals, NOT_ENDED_MS};
use dc_model::syntax::escape::escape_controls;
use serde_json::{Map, Value, json};

#[derive(Parser, Debug)]
#[command(
    name = "dcacct",
    version,
    about = "Shows what the jobs of a cluster have used",
    after_help = "See dcacct(1)."
)]
pub struct DcacctCli {
    /// These jobs with their steps and tasks, or tasks such as 12_3, of any user and time
    #[arg(short, long, value_name = "JOBS")]
    jobs: Option<String>,
    /// Jobs of these users [default: your own]
    #[arg(short, long, value_name = "USERS")]
    user: Option<String>,
    /// Jobs of all users
    #[arg(short, long, conflicts_with = "user")]
    allusers: bool,
    /// Jobs of these accounts
    #[arg(short = 'A', long, alias = "account", value_name = "ACCOUNTS", value_delimiter = ',')]
    accounts: Vec<String>,
    /// Jobs of these queues
    #[arg(short = 'r', long, alias = "partition", value_name = "QUEUES", value_delimiter = ',')]
    queue: Vec<String>,
    /// Jobs of these names
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    name: Vec<String>,
    /// Jobs in these states
    #[arg(short, long, value_name = "STATES")]
    state: Option<String>,
    /// From this time on: 2026-03-01, 2026-03, 08:00, now-7days [default: midnight]
    #[arg(short = 'S', long, value_name = "TIME")]
    starttime: Option<String>,
    /// Before this time
    #[arg(short = 'E', long, value_name = "TIME")]
    endtime: Option<String>,
    /// Without the steps of scripts
    #[arg(short = 'X', long)]
    allocations: bool,
    /// Sums instead of jobs, of all users and times unless named
    #[arg(long, value_name = "KEYS", value_delimiter = ',', value_parser = AccountingTotals::TEXT_FIELDS.to_vec())]
    by: Vec<String>,
    /// Columns, with commas between
    #[arg(short = 'o', long, value_name = "COLUMNS")]
    format: Option<String>,
    /// All columns
    #[arg(short, long, conflicts_with = "format")]
    long: bool,
    /// Number, state and exit code only
    #[arg(short, long, conflicts_with_all = ["format", "long", "by"])]
    brief: bool,
    /// No header
    #[arg(short, long)]
    noheader: bool,
    /// A | after each column
    #[arg(short, long, group = "form")]
    parsable: bool,
    /// A | between columns
    #[arg(short = 'P', long, group = "form")]
    parsable2: bool,
    /// The delimiter, instead of |, for the two parsable forms
    #[arg(long, value_name = "TEXT", default_value = "|", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    delimiter: String,
    /// CSV
    #[arg(long, group = "form")]
    csv: bool,
    /// One JSON document
    #[arg(long, group = "form", conflicts_with_all = ["format", "long", "brief", "noheader"])]
    json: bool,
    #[command(flatten)]
    sched: SchedulerArgs,
}

/// Runs `dcacct` and returns its exit status.
pub fn run(cli: DcacctCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let named = cli.jobs.as_deref().map(selection::AcctJobSelection::parse).transpose()?.unwrap_or_default();
    let query = query::build_accounting_query(&cli, &named, &jiff::Zoned::now())?;
    let dial = || {
        cli.sched
            .connect()
            .and_then(|mut connection| Ok(connection.require_batch_support().map(|()| connection)?))
    };
    if !cli.by.is_empty() {
        let keys = cli.by.join(",");
        let columns =
            cli.selected_columns(columns::SUM_COLUMNS, &format!("{keys},{}", columns::DEFAULT_SUM_COLUMNS))?;
        let (mut sums, keys) =
            (dial()?.accounting_sums(query)?, select_columns(columns::SUM_COLUMNS, &keys)?);
        sums.sort_by_cached_key(|sum| keys.iter().map(|key| (key.format_cell)(sum)).collect::<Vec<_>>());
        let all = || {
            to_json_line(
                &json!({"v": 1, "sums": sums.iter().map(accounting_row_to_json).collect::<Vec<_>>()}),
            )
        };
        printer.print_raw(&if cli.json { all()? } else { cli.render_rows(&columns, &sums)? })?;
        return Ok(0);
    }
    let columns = cli.selected_columns(
        columns::JOB_COLUMNS,
        if cli.brief { columns::BRIEF_JOB_COLUMNS } else { columns::DEFAULT_JOB_COLUMNS },
    )?;
    let (mut jobs, missing) = named.filter_entries(dial()?.accounting_entries(query)?);
    // Sort tasks and steps directly after their script.
    jobs.sort_by_key(|job| (if job.parent == 0 { job.id } else { job.parent }, job.id, job.position));
    if cli.json {
        // Stream job by job: a JSON tree of a million objects would take gigabytes.
        write!(printer.out, "{{\"v\":1,\"jobs\":[")?;
        for (at, job) in jobs.iter().enumerate() {
            write!(printer.out, "{}{}", if at == 0 { "" } else { "," }, job_to_json(job))?;
        }
        printer.print_raw("]}\n")?;
    } else {
        printer.print_raw(&cli.render_rows(&columns, &jobs)?)?;
    }
    let mut status = 0;
    for id in missing {
        printer.print_error(&format!(
            "job {id} is not in the accounting database, or other options exclude it"
        ))?;
        status = EXIT_PARTIAL_FAILURE;
    }
    Ok(status)
}

impl DcacctCli {
    fn selected_columns<'a, R>(
        &self,
        all: &'a [TableColumn<R>],
        default_names: &str,
    ) -> Result<Vec<&'a TableColumn<R>>, CliError> {
        if self.long {
            return Ok(all.iter().collect());
        }
        select_columns(
            all,
            &self.format.as_deref().map_or_else(|| default_names.to_owned(), columns::normalize_column_names),
        )
    }

    fn render_rows<R>(&self, columns: &[&TableColumn<R>], rows: &[R]) -> Result<String, CliError> {
        if !(self.csv || self.parsable || self.parsable2) {
            return Ok(table::render_table(columns, rows, !self.noheader));
        }
        let header = (!self.noheader).then(|| columns.iter().map(|column| column.name.to_owned()).collect());
        let cells = |row| {
            columns
                .iter()
                .map(|column| escape_controls(&(column.format_cell)(row)).to_string())
                .collect::<Vec<_>>()
        };
        let lines = header.into_iter().chain(rows.iter().map(cells));
        if self.csv {
            // A spreadsheet would run another user's job name as a formula.
            let escape_formula =
                |cell: String| if cell.starts_with(['=', '+', '-', '@']) { format!("'{cell}") } else { cell };
            let mut csv = csv::Writer::from_writer(Vec::new());
            for line in lines {
                csv.write_record(line.into_iter().map(escape_formula))?;
            }
            csv.flush()?;
            return Ok(String::from_utf8_lossy(csv.get_ref()).into_owned());
        }
        let escaped = self.delimiter.escape_unicode().to_string();
        let end = if self.parsable { self.delimiter.as_str() } else { "" };
        let line = |cells: Vec<String>| {
            let cells: Vec<_> = cells.iter().map(|cell| cell.replace(&self.delimiter, &escaped)).collect();
            cells.join(&self.delimiter) + end + "\n"
        };
        Ok(lines.map(line).collect())
    }
}

fn accounting_row_to_json<R: AccountingRow>(row: &R) -> Value {
    let (numbers, texts) = row.fields();
    let values = numbers.into_iter().map(Value::from).chain(texts.into_iter().map(Value::from));
    R::NUMBER_FIELDS
        .iter()
        .chain(R::TEXT_FIELDS)
        .map(|name| (*name).to_owned())
        .zip(values)
        .collect::<Map<_, _>>()
        .into()
}

fn job_to_json(job: &AccountingEntry) -> Value {
    let mut object = accounting_row_to_json(job);
    for name in ["parent", "submitted_ms", "started_ms", "limit_ms", "balance_permille"] {
        if object[name] == 0 {
            object[name] = Value::Null;
        }
    }
    if job.ended_ms == NOT_ENDED_MS {
        (object["ended_ms"], object["status"]) = (Value::Null, Value::Null);
    }
    if job.tasks.is_empty() {
        object["tasks"] = Value::Null;
    }
    for name in ["position", "weighted", "cpus", "batch_cpus", "batch_bytes", "batch_gpus", "batch_host"] {
        object.as_object_mut().and_then(|fields| fields.remove(name));
    }
    object["billing_milli"] = job.peak_billing_milli().into();
    object["billing_ms"] = job.charge_ms().into();
    object["cells_per_s"] = columns::cells_per_s(job).into();
    object
}
