//! `sacct`: lists jobs from the accounting database, plus the pending jobs that it lacks.

use super::ids::Ids;
use super::job::{self, Job};
use super::sacct_fields::{FIELDS, OF_FILES, OF_SCHEDULER, Row};
use super::state::{COMPLETING, PENDING, RUNNING, State};
use super::table::{Style, Table};
use super::values::{self, Unit};
use super::{Common, ERROR, accepts, in_outage, items, partition};
use crate::commands::{Said, acct, filter};
use clap::Parser;
use dc_cli::Failed;
use dc_client::Connection;
use dc_model::cluster::PolicyWants;
use dc_model::cluster::books::{Entry, NOT_ENDED, Query};
use dc_model::cluster::detail::Selection;
use dc_model::job::Array;
use dc_model::shown::shown;
use jiff::Zoned;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const USUAL: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF: &str = "JobID,State,ExitCode";
const LONG: &str = "JobID,JobIDRaw,JobName,Partition,MaxRSS,AveCPU,NTasks,AllocCPUS,Elapsed,State,ExitCode,ReqMem,\
                    ReqTRES,AllocTRES";
/// The value of the accounting field `kernel` for a batch script.
const SCRIPT: &str = "(script)";

#[derive(Parser, Debug)]
#[command(name = "sacct", about = "Lists past and present jobs of a dc cluster, as Slurm's sacct does")]
pub struct Cli {
    /// Jobs of these accounts
    #[arg(short = 'A', long, value_name = "ACCOUNTS")]
    accounts: Option<String>,
    #[arg(short = 'L', long, hide = true)]
    allclusters: bool,
    /// Without steps
    #[arg(short = 'X', long)]
    allocations: bool,
    /// Jobs of all users
    #[arg(short, long)]
    allusers: bool,
    /// A line for each waiting task of an array
    #[arg(long)]
    array: bool,
    /// Id, state and exit code
    #[arg(short, long)]
    brief: bool,
    /// Jobs that were submitted before this time
    #[arg(short = 'E', long, value_name = "TIME")]
    endtime: Option<String>,
    /// Fields, such as JobID,State%20
    #[arg(short = 'o', long, alias = "fields", value_name = "FIELDS")]
    format: Vec<String>,
    /// List the fields
    #[arg(short = 'e', long)]
    helpformat: bool,
    /// These jobs, tasks such as 12_3, or steps such as 12.0
    #[arg(short, long, value_name = "JOBS")]
    jobs: Vec<String>,
    /// More fields
    #[arg(short, long)]
    long: bool,
    /// Jobs of these names
    #[arg(long, value_name = "NAMES")]
    name: Option<String>,
    /// Sizes in the units in which Slurm keeps them
    #[arg(long)]
    noconvert: bool,
    /// Jobs that ran on one of these nodes
    #[arg(short = 'N', long, value_name = "NODES")]
    nodelist: Option<String>,
    /// Jobs in these partitions
    #[arg(short = 'r', long, value_name = "PARTITIONS")]
    partition: Option<String>,
    /// Jobs with one of these QOS
    #[arg(short, long, value_name = "QOS")]
    qos: Option<String>,
    /// Jobs that had not ended before this time [default: midnight]
    #[arg(short = 'S', long, value_name = "TIME")]
    starttime: Option<String>,
    /// Jobs that were in one of these states between -S and -E
    #[arg(short, long, value_name = "STATES")]
    state: Option<String>,
    /// Sizes in this unit
    #[arg(long, value_name = "UNIT", ignore_case = true, value_parser = ["K", "M", "G", "T", "P"])]
    units: Option<String>,
    /// Jobs of these users [default: your own]
    #[arg(short, long, alias = "uid", value_name = "USERS")]
    user: Option<String>,
    /// Jobs with one of these wckeys
    #[arg(short = 'W', long, value_name = "KEYS")]
    wckeys: Option<String>,
    #[command(flatten)]
    style: Style,
    #[command(flatten)]
    common: Common,
}

pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let listed = list(&cli, said);
    in_outage(listed, said, |_| {
        let last = "sacct: error: Problem talking to the database: Connection refused";
        (format!("{}\n{last}", cli.common.books_outage("sacct")), ERROR)
    })
}

fn list(cli: &Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    if cli.helpformat {
        for names in FIELDS.chunks(4) {
            said.line(&names.iter().map(|field| format!("{:20}", field.name)).collect::<String>())?;
        }
        return Ok(0);
    }
    let table = Table::parse(&cli.fields(), FIELDS)?;
    let ids = Ids::parse(&cli.jobs)
        .map_err(|word| Failed::own(format!("Bad job/step specified: {}", shown(word))))?;
    if !cli.jobs.is_empty() && ids.jobs().is_empty() {
        return Err(Failed::own("-j wants numbers of jobs"));
    }
    let states = cli.state.as_deref().map(State::list).transpose();
    let states =
        states.map_err(|word| Failed::own(format!("Invalid job state specified: {}", shown(word))))?;
    let nodes = filter::hosts(&cli.nodelist)?;
    let window = cli.window(&Zoned::now())?;
    let is_own = cli.user.is_none() && cli.jobs.is_empty() && !nix::unistd::getuid().is_root();
    let uids = if cli.allusers { None } else { filter::users(cli.user.as_deref(), is_own)? };
    let selection = Selection {
        uids: uids.into_iter().flatten().collect(),
        names: items(cli.name.as_deref()).map(str::to_owned).collect(),
        files: table.has(OF_FILES),
        ..Selection::default()
    };
    let (mut connection, setup) = cli.common.dial()?;
    let cluster: Rc<str> = setup.name.as_str().into();
    // Query the scheduler before the accounting database, so that a job that starts in between is in one of the
    // answers.
    let open = job::list(&mut connection, setup.clone(), selection.clone(), &ids)?;
    let mut entries = booked(&mut connection, &selection, &ids, window)?;
    add_missing(&mut entries, &open);
    let mut known: BTreeMap<u64, Rc<Job>> =
        open.into_iter().map(|job| (job.detail.id, Rc::new(job))).collect();
    if table.has(OF_SCHEDULER) || selection.files {
        let ended = job::list(&mut connection, setup, Selection { ended: true, ..selection }, &ids)?;
        ended.into_iter().for_each(|job| _ = known.entry(job.detail.id).or_insert_with(|| Rc::new(job)));
    }
    let unit = match cli.units.as_deref().and_then(|given| given.chars().next()) {
        Some(letter) => Unit::Fixed(letter.to_ascii_uppercase()),
        None if cli.noconvert => Unit::Kept,
        None => Unit::Fitting,
    };
    let mut rows = Vec::new();
    for mut entry in entries {
        let Some(tasks) = ids.narrow(entry.id, Array::parse(&entry.tasks).ok()) else { continue };
        let (id, job) = (entry.id, known.get(&entry.id).cloned());
        let state = Some(State::of(&entry.state, &entry.cause))
            .filter(|state| *state != COMPLETING)
            .unwrap_or(RUNNING);
        if let Some(job) = job.as_ref().filter(|_| state == PENDING) {
            entry = Entry { tasks: entry.tasks, restarts: entry.restarts, ..entry_of(job) };
        }
        if states.as_ref().is_none_or(|states| states.iter().any(|it| was_in(*it, &entry, state, window)))
            && entry.submitted_ms < window.1
            && entry.ended_ms >= window.0
            && (nodes.is_empty() || entry.nodelist.split(',').any(|node| nodes.iter().any(|it| it == node)))
            && accepts(cli.qos.as_deref(), &values::or(&entry.qos, PolicyWants::DEFAULT_QOS))
            && accepts(cli.wckeys.as_deref(), &entry.wckey)
            && accepts(cli.accounts.as_deref(), &entry.account)
            && partition(&entry.queue).split(',').any(|queue| accepts(cli.partition.as_deref(), queue))
        {
            let row = Row { entry, id, tasks, step: None, state, job, cluster: cluster.clone(), unit };
            match &row.tasks {
                Some(tasks) if cli.array || ids.names_tasks(id) => rows
                    .extend(tasks.indices().map(|it| Row { tasks: Array::of(vec![it]).ok(), ..row.clone() })),
                _ => rows.push(row),
            }
        }
    }
    rows.sort_by_key(|row| (row.id, row.task().is_none(), row.task()));
    let needs_steps = !cli.allocations || table.has(&["TotalCPU"]);
    let mut steps = if needs_steps { steps_of(&mut connection, &rows)? } else { BTreeMap::new() };
    let is_shown = |row: &Row| match &row.step {
        Some(step) => !cli.allocations && ids.has_step(row.id, row.task(), step),
        None => row.tasks.is_some() && row.task().is_none() || ids.has_step(row.id, row.task(), ""),
    };
    let rows = rows.into_iter().flat_map(|row| {
        let steps = steps.remove(&(row.id, row.task())).unwrap_or_default();
        with_steps(row, steps)
    });
    table.draw(said.out, &cli.style, rows.filter(is_shown))?;
    Ok(0)
}

/// Fetches the accounting entries of jobs and tasks, without steps and array totals.
fn booked(
    connection: &mut Connection,
    selection: &Selection,
    ids: &Ids,
    window: (u64, u64),
) -> Result<Vec<Entry>, Failed> {
    let query = Query {
        ids: ids.jobs(),
        uids: selection.uids.iter().copied().map(u64::from).collect(),
        names: selection.names.clone(),
        without_steps: true,
        from: [window.0, 0, 0],
        until_ms: window.1,
        ..Query::default()
    };
    let mut entries = job::entries(connection, &query)?;
    let arrays: BTreeSet<u64> = entries.iter().filter(|it| it.position > 0).map(|it| it.id).collect();
    entries.retain(|it| {
        it.position > 0 || !arrays.contains(&it.id) && (it.kernel != SCRIPT || it.subtasks <= 1)
    });
    Ok(entries)
}

/// Adds entries for the jobs that have not started, which the accounting database lacks.
fn add_missing(entries: &mut Vec<Entry>, open: &[Job]) {
    let booked: BTreeSet<u64> = entries.iter().map(|entry| entry.id).collect();
    entries.extend(open.iter().filter(|job| !booked.contains(&job.detail.id)).map(entry_of));
}

fn entry_of(job: &Job) -> Entry {
    let (detail, ticket) = (&job.detail, &job.detail.wants.ticket);
    let (policy, notes) = (detail.wants.policy(), *detail.wants.notes.clone().unwrap_or_default());
    Entry {
        id: detail.id,
        uid: detail.uid.into(),
        submitted_ms: detail.submitted_ms,
        ended_ms: NOT_ENDED,
        limit_ms: detail.limit_ms,
        cores: job.run.cores.into(),
        asked_bytes: ticket.mem_bytes,
        name: detail.name.clone(),
        user: values::owner(detail.uid).name,
        account: ticket.account.clone(),
        queue: ticket.queue.clone(),
        qos: policy.qos.clone(),
        reservation: policy.reservation.clone(),
        licenses: policy.licenses.to_string(),
        features: policy.constraint.to_string(),
        comment: notes.comment,
        wckey: notes.wckey,
        state: job.run.state.clone(),
        tasks: job.run.tasks.as_ref().map(super::ids::task_list).unwrap_or_default(),
        ..Entry::default()
    }
}

type Steps = BTreeMap<(u64, Option<u32>), Vec<Entry>>;

/// Fetches the steps of each job or task, in order.
fn steps_of(connection: &mut Connection, rows: &[Row]) -> Result<Steps, Failed> {
    let scripts = rows.iter().filter(|row| row.entry.kernel == SCRIPT && row.entry.started_ms > 0);
    let ids: BTreeSet<u64> = scripts.map(|row| row.id).collect();
    let mut steps = Steps::new();
    if !ids.is_empty() {
        // Position 0 leaves out the tasks of arrays.
        let query = Query {
            ids: ids.into_iter().collect(),
            positions: vec![0],
            until_ms: NOT_ENDED,
            ..Query::default()
        };
        let mut all = job::entries(connection, &query)?;
        all.sort_by_key(|entry| entry.id);
        for entry in all.into_iter().filter(|entry| entry.parent > 0) {
            let task = entry.step.split_once('.').and_then(|(task, _)| task.parse().ok());
            steps.entry((entry.parent, task)).or_default().push(entry);
        }
    }
    Ok(steps)
}

/// Returns a job's row, followed by the rows of its script and its steps.
fn with_steps(mut job: Row, steps: Vec<Entry>) -> Vec<Row> {
    if job.entry.started_ms == 0 {
        return vec![job];
    }
    let step = |name: String, entry: Entry| {
        let state =
            Some(State::of(&entry.state, &entry.cause)).filter(|state| state.has_ended()).unwrap_or(RUNNING);
        Row { step: Some(name), state, entry, ..job.clone() }
    };
    let own = job.entry.clone();
    let mut rows = vec![match own.kernel == SCRIPT {
        true => {
            let nodelist = own.nodelist.split(',').next().unwrap_or_default().to_owned();
            let cores = own.cores / own.nodes.max(1);
            step(
                "batch".to_owned(),
                Entry { name: "batch".to_owned(), nodes: 1, subtasks: 1, cores, nodelist, ..own },
            )
        }
        false => step("0".to_owned(), own),
    }];
    let label = |entry: &Entry| {
        job::step_label(entry.step.rsplit('.').next().and_then(|it| it.parse().ok()), entry.id)
    };
    rows.extend(steps.into_iter().map(|entry| step(label(&entry), entry)));
    job.entry.cpu_ms = rows.iter().map(|row| row.entry.cpu_ms).sum();
    rows.insert(0, job);
    rows
}

/// Whether a job that is in the state `now` was in the state `wanted` at some time of the window.
fn was_in(wanted: State, entry: &Entry, now: State, (from, until): (u64, u64)) -> bool {
    match wanted {
        PENDING => {
            now == PENDING
                || entry.started_ms >= from
                || entry.started_ms == 0 && entry.ended_ms >= from && entry.ended_ms != NOT_ENDED
        }
        RUNNING => (1..until).contains(&entry.started_ms),
        _ => now == wanted && (entry.ended_ms < until || until == NOT_ENDED),
    }
}

impl Cli {
    fn fields(&self) -> String {
        let preset = [(self.brief, BRIEF), (self.long, LONG)].into_iter().filter(|it| it.0).map(|it| it.1);
        let given: Vec<&str> = preset.chain(self.format.iter().map(String::as_str)).collect();
        let usual =
            || std::env::var("SACCT_FORMAT").ok().filter(|it| !it.is_empty()).unwrap_or(USUAL.to_owned());
        if given.is_empty() { usual() } else { given.join(",") }
    }

    /// Returns the start and end of the time window, in ms. Slurm's defaults depend on `-j` and `-s`.
    fn window(&self, now: &Zoned) -> Result<(u64, u64), Failed> {
        let ms = |given: &str| {
            let at = time(given, now)
                .ok_or_else(|| Failed::own(format!("Invalid time specification: {}", shown(given))));
            Ok::<u64, Failed>(at?.as_millisecond().try_into().unwrap_or(0))
        };
        let from = match self.starttime.as_deref() {
            Some(given) => ms(given)?,
            None if !self.jobs.is_empty() => 0,
            None => ms(if self.state.is_some() { "now" } else { "today" })?,
        };
        let until =
            match self.endtime.as_deref().or(self.starttime.as_deref().filter(|_| self.state.is_some())) {
                // The scheduler's clock may be ahead of this host's.
                None | Some("now") => NOT_ENDED,
                Some(given) => ms(given)? + 1000,
            };
        if until <= from {
            return Err(Failed::own("Start time requested is after end time: give -S too"));
        }
        Ok((from, until))
    }
}

/// Parses dcacct's time formats, and Slurm's `MMDD[YY]`, `MM/DD[/YY]`, `MM.DD[.YY]` and `DATE-HH:MM`.
fn time(given: &str, now: &Zoned) -> Option<jiff::Timestamp> {
    let (day, clock) = given
        .rsplit_once('-')
        .filter(|(_, clock)| clock.contains(':') && !clock.contains('T'))
        .unwrap_or((given, "00:00"));
    let digits: String = day.chars().filter(|c| !"/.".contains(*c)).collect();
    let day = match digits.len() {
        4 | 6 if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            let year = if digits.len() == 4 { now.year().to_string() } else { format!("20{}", &digits[4..]) };
            format!("{year}-{}-{}", &digits[..2], &digits[2..4])
        }
        _ => day.to_owned(),
    };
    acct::time(&format!("{day}T{clock}"), now).or_else(|| acct::time(given, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slurms_forms_of_dates() {
        let now = "2026-10-24T15:30:00[UTC]".parse().unwrap();
        for (given, wanted) in [
            ("0305", "2026-03-05T00:00Z"),
            ("03/05/25-08:10", "2025-03-05T08:10Z"),
            ("03.05", "2026-03-05T00:00Z"),
            ("2026-03-05-11:40", "2026-03-05T11:40Z"),
            ("2026-03-05T11:00", "2026-03-05T11:00Z"),
            ("2026-03-05", "2026-03-05T00:00Z"),
            ("08:00", "2026-10-24T08:00Z"),
            ("now-2days", "2026-10-22T15:30Z"),
        ] {
            assert_eq!(time(given, &now), Some(wanted.parse().unwrap()), "{given}");
        }
        assert_eq!(time("1345", &now), None);
    }
}
