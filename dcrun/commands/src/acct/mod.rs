//! `dcacct`: reports the resource usage of jobs, per job or summed.

mod children;
mod columns;
mod query;
mod selection;

pub use query::parse_query_time;

use super::labels::LabelFilter;
use super::list::{ListLayout, TableForm};
use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, to_json_line};
use clap::Parser;
use dc_cli::columns::{TableColumn, names_of, select_columns};
use dc_cli::times::format_rfc3339;
use dc_cli::zone::local_now;
use dc_client::{JobState, SchedulerConnection};
use dc_model::cluster::JobRow;
use dc_model::cluster::query::accounting::{
    AccountingEntry, AccountingQuery, AccountingRow, AccountingTotals, FILTER_VALUES_MAX, NOT_ENDED_MS,
};
use dcrun_run::naming::Purpose;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

const EXAMPLES: &str = "Examples:
  dcacct                              # your jobs since midnight
  dcacct -j 12 -o jobid,maxrss,state  # one job, with its steps
  dcacct -S now-7days -s failed       # what has failed this week
  dcacct --by account -S 2026-03      # sums since March

See dcacct(1).";

#[derive(Parser, Debug)]
#[command(
    name = "dcacct",
    version,
    about = "Shows what the jobs of a cluster have used",
    after_help = EXAMPLES
)]
pub(crate) struct DcacctCli {
    /// These jobs with their steps and tasks, or tasks such as 12_3, of any user and time
    #[arg(short, long, alias = "job", value_name = "JOBS")]
    jobs: Option<String>,
    /// Jobs of these users [default: your own]
    #[arg(short, long, alias = "users", value_name = "USERS")]
    user: Option<String>,
    /// Your own jobs, also with -j and --by
    #[arg(long, conflicts_with = "allusers")]
    me: bool,
    /// Jobs of all users
    #[arg(short, long, conflicts_with = "user")]
    allusers: bool,
    /// Jobs of these accounts
    #[arg(short = 'A', long, alias = "account", value_name = "ACCOUNTS", value_delimiter = ',')]
    accounts: Vec<String>,
    /// Jobs of these queues [also: --partition]
    #[arg(short = 'r', long, aliases = ["partition", "queues"], value_name = "QUEUES", value_delimiter = ',')]
    queue: Vec<String>,
    /// Jobs of these names
    #[arg(long, alias = "job-name", value_name = "NAMES", value_delimiter = ',')]
    name: Vec<String>,
    /// Jobs in these states [also: -t, --states]
    #[arg(short, long, short_alias = 't', alias = "states", value_name = "STATES")]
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
    /// A line for each run of a job that was requeued
    #[arg(long, conflicts_with = "by")]
    runs: bool,
    /// Sums instead of jobs, of all users and times unless named
    #[arg(long, value_name = "KEYS", value_delimiter = ',', value_parser = AccountingTotals::TEXT_FIELDS.to_vec())]
    by: Vec<String>,
    /// Let -A and the sums of each account include the accounts below it
    #[arg(long)]
    children: bool,
    /// Columns, with commas between [also: --output]
    #[arg(short = 'o', long, alias = "output", value_name = "COLUMNS")]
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
pub(crate) fn run(cli: DcacctCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let named = match cli.jobs {
        Some(_) => {
            selection::AcctJobSelection::new(cli.sched.resolve_jobs(cli.jobs.as_slice(), Purpose::Show)?)?
        }
        None => selection::AcctJobSelection::default(),
    };
    let mut query = query::build_accounting_query(&cli, &named, &local_now())?;
    let mut tree = None;
    if cli.children {
        let accounts = tree.insert(children::AccountTree::read(&mut cli.sched.connect()?, &cli.accounts)?);
        query.accounts = accounts.selected_accounts();
    }
    let labels = LabelFilter { queue: cli.queue.clone(), account: cli.accounts.clone() };
    let dial = || cli.sched.connect();
    if !cli.by.is_empty() {
        let keys = cli.by.join(",");
        let names = format!("{keys},{}", columns::DEFAULT_SUM_COLUMNS);
        let layout = cli.layout(columns::SUM_COLUMNS, &names, columns::OPTIONAL_SUM_COLUMNS)?;
        let mut connection = dial()?;
        let (mut sums, keys) =
            (connection.accounting_sums(query)?, select_columns(columns::SUM_COLUMNS, &keys)?);
        if let Some(tree) = tree.filter(|_| cli.by.iter().any(|key| key == "account")) {
            sums = tree.with_children(&sums);
        }
        if sums.is_empty() {
            labels.warn_about_unknown(&mut connection, std::iter::empty(), printer)?;
        }
        sums.sort_by_cached_key(|sum| keys.iter().map(|key| (key.format_cell)(sum)).collect::<Vec<_>>());
        let all = || {
            to_json_line(
                &json!({"v": 1, "sums": sums.iter().map(accounting_row_to_json).collect::<Vec<_>>()}),
            )
        };
        printer.print_raw(&if cli.json { all()? } else { layout.render(&sums)? })?;
        return Ok(0);
    }
    let names = if cli.brief { columns::BRIEF_JOB_COLUMNS } else { columns::DEFAULT_JOB_COLUMNS };
    let layout = cli.layout(columns::JOB_COLUMNS, names, columns::OPTIONAL_JOB_COLUMNS)?;
    let mut connection = dial()?;
    let (mut jobs, missing) = named.filter_entries(fetch_entries(&mut connection, &query)?);
    fold_interactive_steps(&mut jobs, &query.ids);
    labels.warn_about_unknown(&mut connection, jobs.iter().map(|job| [&job.queue, &job.account]), printer)?;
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
        if layout.has_any(&["ncpus", "nnodes"]) {
            show_requests_of_waiting(&mut connection, &query, &mut jobs)?;
        }
        printer.print_raw(&layout.render(&jobs)?)?;
    }
    let mut status = 0;
    for id in missing {
        printer.print_error(&format!(
            "job {id} is not in the accounting database, or other options exclude it; check the number, or give -j alone"
        ))?;
        status = EXIT_PARTIAL_FAILURE;
    }
    Ok(status)
}

/// Fetches the entries that the query selects. The scheduler gives those of waiting jobs only if it names them.
fn fetch_entries(
    connection: &mut SchedulerConnection,
    query: &AccountingQuery,
) -> Result<Vec<AccountingEntry>, CliError> {
    let waiting = JobState::Waiting.word();
    let mut ids = BTreeSet::new();
    if query.ids.is_empty() && (query.states.is_empty() || query.states.iter().any(|state| state == waiting))
    {
        let rows = connection.list_jobs(Vec::new(), false, &())?.into_iter();
        let is_wanted = |row: &JobRow| query.uids.is_empty() || query.uids.contains(&row.uid.into());
        ids.extend(rows.filter(|row| row.state == JobState::Waiting && is_wanted(row)).map(|row| row.id));
    }
    let mut entries = connection.accounting_entries(query.clone())?;
    entries.iter().for_each(|entry| _ = ids.remove(&entry.id));
    for ids in Vec::from_iter(ids).chunks(FILTER_VALUES_MAX) {
        let named = connection.accounting_entries(AccountingQuery { ids: ids.to_vec(), ..query.clone() })?;
        entries.extend(named.into_iter().filter(|entry| ids.binary_search(&entry.id).is_ok()));
    }
    Ok(entries)
}

/// Makes one row of each interactive job and its steps. A step that is `named` keeps its row.
fn fold_interactive_steps(jobs: &mut Vec<AccountingEntry>, named: &[u64]) {
    let interactive: BTreeSet<u64> =
        jobs.iter().filter(|job| job.interactive > 0).map(|job| job.id).collect();
    let is_folded = |job: &mut AccountingEntry| {
        interactive.contains(&job.parent) && !job.step.is_empty() && !named.contains(&job.id)
    };
    let mut steps_by_job: BTreeMap<u64, Vec<AccountingEntry>> = BTreeMap::new();
    for step in jobs.extract_if(.., is_folded) {
        steps_by_job.entry(step.parent).or_default().push(step);
    }
    for job in jobs {
        // The query may have left out some of the steps.
        if job.interactive > 0 {
            job.cpu_ms += std::mem::take(&mut job.steps_cpu_ms);
        }
        let Some(steps) = steps_by_job.remove(&job.id) else { continue };
        if let [step] = &steps[..] {
            job.kernel.clone_from(&step.kernel);
        }
    }
}

/// Gives the jobs that have never had cores the numbers of cores and nodes that they wait for.
fn show_requests_of_waiting(
    connection: &mut SchedulerConnection,
    query: &AccountingQuery,
    jobs: &mut [AccountingEntry],
) -> Result<(), CliError> {
    let is_waiting = |job: &AccountingEntry| job.cores == 0 && job.state == JobState::Waiting.word();
    if !jobs.iter().any(is_waiting) {
        return Ok(());
    }
    let rows = connection.list_jobs(query.ids.clone(), false, &())?;
    let requests: BTreeMap<_, _> = rows.iter().map(|row| (row.id, row.requested)).collect();
    for job in jobs.iter_mut().filter(|job| is_waiting(job)) {
        if let Some(requested) = requests.get(&job.id) {
            [job.cores, job.nodes] = requested.map(u64::from);
        }
    }
    Ok(())
}

pub(super) fn column_names(is_of_sums: bool) -> Vec<&'static str> {
    if is_of_sums { names_of(columns::SUM_COLUMNS) } else { names_of(columns::JOB_COLUMNS) }
}

impl DcacctCli {
    fn layout<'a, R>(
        &self,
        all: &'a [TableColumn<R>],
        default_names: &str,
        optional: &'static [&'static str],
    ) -> Result<ListLayout<'a, R>, CliError> {
        let (columns, optional) = match &self.format {
            _ if self.long => (all.iter().collect(), &[][..]),
            Some(names) => (select_columns(all, names)?, &[][..]),
            None => (select_columns(all, default_names)?, optional),
        };
        let form = match (self.csv, self.parsable, self.parsable2) {
            (true, ..) => TableForm::Csv,
            (_, true, _) => TableForm::Delimited(self.delimiter.clone(), self.delimiter.clone()),
            (.., true) => TableForm::Delimited(self.delimiter.clone(), String::new()),
            _ => TableForm::Aligned,
        };
        Ok(ListLayout { columns, optional, form, has_header: !self.noheader })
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
    for name in ["parent", "submitted_ms", "started_ms", "limit_ms", "balance_permille", "run"] {
        if object[name] == 0 {
            object[name] = Value::Null;
        }
    }
    if job.ended_ms == NOT_ENDED_MS {
        (object["ended_ms"], object["status"]) = (Value::Null, Value::Null);
    }
    for name in ["submitted", "started", "ended"] {
        object[name] = format_rfc3339(object[format!("{name}_ms")].as_u64()).into();
    }
    if job.tasks.is_empty() {
        object["tasks"] = Value::Null;
    }
    object["number"] = job.job_number().into();
    object["interactive"] = (job.interactive > 0).into();
    for name in
        ["position", "runs", "weighted", "cpus", "batch_cpus", "batch_bytes", "batch_gpus", "batch_host"]
    {
        object.as_object_mut().and_then(|fields| fields.remove(name));
    }
    object["billing_milli"] = job.peak_billing_milli().into();
    object["billing_ms"] = job.charge_ms().into();
    object["cells_per_s"] = columns::cells_per_s(job).into();
    object
}
