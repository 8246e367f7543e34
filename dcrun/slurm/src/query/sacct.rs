//! `sacct`: lists jobs from the accounting database, plus the pending jobs that it lacks.

use super::ids::SlurmJobIdFilter;
use super::job::{self, SlurmJobRow};
use super::sacct_fields::{FIELDS_NEEDING_FILES, FIELDS_NEEDING_SCHEDULER, SACCT_FIELDS, SacctRow};
use super::sacct_runs::{Run, StepEntries, link_runs};
use super::state::{COMPLETING, PENDING, RUNNING, SlurmJobState};
use super::submission::JobSubmission;
use super::table::{SlurmTable, SlurmTableStyle};
use super::values::{self, SlurmSizeUnit};
use super::{
    SLURM_EXIT_ERROR, SlurmQueryArgs, comma_list_items, filter_accepts, json, partition_name, report_outage,
};
use clap::Parser;
use dc_cli::CliError;
use dc_cli::zone::local_now;
use dc_client::SchedulerConnection;
use dc_model::cluster::PolicyRequest;
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingQuery, NOT_ENDED_MS};
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::job::Array;
use dc_model::syntax::escape::escaped;
use dcrun_commands::begin_time::slurm_date_as_iso;
use dcrun_commands::{CommandPrinter, acct, filter};
use jiff::ZonedDateTime;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const DEFAULT_FIELDS: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF_FIELDS: &str = "JobID,State,ExitCode";
const LONG_FIELDS: &str = "JobID,JobIDRaw,JobName,Partition,MaxVMSize,MaxVMSizeNode,MaxVMSizeTask,AveVMSize,MaxRSS,\
    MaxRSSNode,MaxRSSTask,AveRSS,MaxPages,MaxPagesNode,MaxPagesTask,AvePages,MinCPU,MinCPUNode,MinCPUTask,AveCPU,NTasks,\
    AllocCPUS,Elapsed,State,ExitCode,AveCPUFreq,ReqCPUFreqMin,ReqCPUFreqMax,ReqCPUFreqGov,ReqMem,ConsumedEnergy,\
    MaxDiskRead,MaxDiskReadNode,MaxDiskReadTask,AveDiskRead,MaxDiskWrite,MaxDiskWriteNode,MaxDiskWriteTask,AveDiskWrite,\
    ReqTRES,AllocTRES,TRESUsageInAve,TRESUsageInMax,TRESUsageInMaxNode,TRESUsageInMaxTask,TRESUsageInMin,\
    TRESUsageInMinNode,TRESUsageInMinTask,TRESUsageInTot,TRESUsageOutMax,TRESUsageOutMaxNode,TRESUsageOutMaxTask,\
    TRESUsageOutAve,TRESUsageOutTot";
/// The value of the accounting field `kernel` for a batch script.
pub(super) const SCRIPT_KERNEL: &str = "(script)";

#[derive(Parser, Debug)]
#[command(name = "sacct", about = "Lists past and present jobs of a dc cluster, as Slurm's sacct does")]
pub(crate) struct SacctCli {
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
    /// The scripts of the jobs of -j instead
    #[arg(short = 'B', long)]
    batch_script: bool,
    /// Id, state and exit code
    #[arg(short, long)]
    brief: bool,
    /// Every run of a job that was requeued, not only the last
    #[arg(short = 'D', long)]
    duplicates: bool,
    /// Jobs that were submitted before this time
    #[arg(short = 'E', long, value_name = "TIME")]
    endtime: Option<String>,
    /// Fields, such as JobID,State%20
    #[arg(short = 'o', long, alias = "fields", value_name = "FIELDS")]
    format: Vec<String>,
    /// Jobs of the users with one of these primary groups
    #[arg(short, long, alias = "gid", value_name = "GROUPS")]
    group: Option<String>,
    /// List the fields
    #[arg(short = 'e', long)]
    helpformat: bool,
    /// These jobs, tasks such as 12_3, or steps such as 12.0
    #[arg(short, long, value_name = "JOBS")]
    jobs: Vec<String>,
    #[command(flatten)]
    json: json::JsonOption,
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
    /// Cut off the times before -S and after -E
    #[arg(short = 'T', long)]
    truncate: bool,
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
    style: SlurmTableStyle,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

pub(crate) fn run(cli: SacctCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let listed = list_jobs(&cli, printer);
    report_outage(listed, printer, |_| {
        let last = "sacct: error: Problem talking to the database: Connection refused";
        (format!("{}\n{last}", cli.common.accounting_outage_message("sacct")), SLURM_EXIT_ERROR)
    })
}

fn list_jobs(cli: &SacctCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    if cli.helpformat {
        SlurmTable::write_names(printer.out, &SACCT_FIELDS)?;
        return Ok(0);
    }
    let table = SlurmTable::parse(&cli.field_list(), &SACCT_FIELDS)?;
    super::step_usage::mention_unmeasured_fields(&table, printer)?;
    let ids = SlurmJobIdFilter::parse(&cli.jobs)
        .map_err(|word| CliError::message(format!("Bad job/step specified: {}", escaped(word))))?;
    if !cli.jobs.is_empty() && ids.job_ids().is_empty() {
        return Err(CliError::message("-j wants numbers of jobs"));
    }
    if cli.batch_script && cli.jobs.is_empty() {
        return Err(CliError::message("-B wants jobs: name them with -j"));
    }
    let states = cli.state.as_deref().map(SlurmJobState::parse_filter).transpose();
    let states = states
        .map_err(|word| CliError::message(format!("Invalid job state specified: {}", escaped(word))))?;
    let nodes = filter::expand_hosts(&cli.nodelist)?;
    let gids = parse_groups(cli.group.as_deref())?;
    let window = cli.time_window(&local_now())?;
    let is_own = cli.user.is_none() && cli.jobs.is_empty() && !nix::unistd::getuid().is_root();
    let uids = if cli.allusers { None } else { filter::parse_users(cli.user.as_deref(), is_own)? };
    let needs_files = cli.json.is_given() || cli.batch_script || table.has_any_field(FIELDS_NEEDING_FILES);
    let (mut connection, setup) = cli.common.connect()?;
    let ids = ids.resolved(&mut connection)?;
    let selection = JobDetailFilter {
        uids: uids.into_iter().flatten().collect(),
        names: comma_list_items(cli.name.as_deref()).map(str::to_owned).collect(),
        ..JobDetailFilter::default()
    };
    let cluster: Rc<str> = setup.name.as_str().into();
    // Query the scheduler before the accounting database, so that a job that starts in between is in one of the
    // answers.
    let open = job::fetch_job_rows(&mut connection, setup.clone(), selection.clone(), &ids)?;
    let mut entries = fetch_accounted_jobs(&mut connection, &selection, &ids, window)?;
    add_unstarted_jobs(&mut connection, &mut entries, &open)?;
    // As in Slurm, a job enters the time window when it may start. Only -j finds it before that.
    let must_be_eligible = states.is_some() || cli.jobs.is_empty();
    let mut known: BTreeMap<u64, Rc<SlurmJobRow>> = BTreeMap::new();
    let mut blocked_tasks: BTreeMap<u64, BTreeSet<u32>> = BTreeMap::new();
    for job in open {
        let id = job.detail.id;
        if must_be_eligible && job.state == PENDING && !is_eligible(&job, window) {
            let tasks = job.run.tasks.iter().flat_map(Array::indices);
            blocked_tasks.entry(id).or_default().extend(tasks);
            known.entry(id).or_insert_with(|| Rc::new(job));
        } else {
            known.insert(id, Rc::new(job));
        }
    }
    if cli.json.is_given() || table.has_any_field(FIELDS_NEEDING_SCHEDULER) || selection.include_files {
        let ended = job::fetch_job_rows(
            &mut connection,
            setup,
            JobDetailFilter { include_ended: true, ..selection },
            &ids,
        )?;
        ended.into_iter().for_each(|job| _ = known.entry(job.detail.id).or_insert_with(|| Rc::new(job)));
    }
    let unit = match cli.units.as_deref().and_then(|given| given.chars().next()) {
        Some(letter) => SlurmSizeUnit::Fixed(letter.to_ascii_uppercase()),
        None if cli.noconvert => SlurmSizeUnit::Native,
        None => SlurmSizeUnit::LargestExact,
    };
    let mut rows = Vec::new();
    for run in link_runs(entries) {
        let state = Some(run.state()).filter(|state| *state != COMPLETING).unwrap_or(RUNNING);
        let Run { mut entry, next_submitted_ms } = run;
        if next_submitted_ms.is_some() && !cli.duplicates && states.is_none() {
            continue;
        }
        let Some(mut tasks) = ids.accepted_tasks(entry.id, Array::parse(&entry.tasks).ok()) else { continue };
        let (id, job) = (entry.id, known.get(&entry.id).cloned());

        if must_be_eligible && entry.started_ms > 0 && entry.eligible_ms.min(entry.started_ms) >= window.1 {
            continue;
        }
        if let Some(job) = job.as_ref().filter(|_| state == PENDING) {
            if let Some(blocked) = blocked_tasks.get(&id) {
                let mut eligible: Vec<u32> = tasks.iter().flat_map(Array::indices).collect();
                eligible.retain(|index| !blocked.contains(index));
                let Ok(eligible) = Array::from_indices(eligible) else { continue };
                tasks = Some(eligible);
            }
            let waiting = entry_from_job(job);
            entry = AccountingEntry {
                tasks: entry.tasks,
                restarts: entry.restarts,
                number: entry.number,
                submitted_ms: entry.submitted_ms.max(waiting.submitted_ms),
                limit_ms: if entry.position > 0 && entry.limit_ms > 0 {
                    entry.limit_ms
                } else {
                    waiting.limit_ms
                },
                ..waiting
            };
        }
        if states
            .as_ref()
            .is_none_or(|states| states.iter().any(|it| was_in_state(*it, &entry, state, window)))
            && entry.submitted_ms < window.1
            && entry.ended_ms >= window.0
            && (nodes.is_empty() || entry.nodelist.split(',').any(|node| nodes.iter().any(|it| it == node)))
            && filter_accepts(cli.qos.as_deref(), &values::text_or(&entry.qos, PolicyRequest::DEFAULT_QOS))
            && (gids.is_empty() || gids.contains(&values::look_up_user(entry.uid as u32).gid))
            && filter_accepts(cli.wckeys.as_deref(), &entry.wckey)
            && super::account_filter_accepts(cli.accounts.as_deref(), &entry.account)
            && partition_name(&entry.queue)
                .split(',')
                .any(|queue| filter_accepts(cli.partition.as_deref(), queue))
        {
            let row = SacctRow {
                tasks,
                state,
                job,
                unit,
                next_submitted_ms,
                ..SacctRow::of_running_job(entry, cluster.clone())
            };
            match &row.tasks {
                Some(tasks) if cli.array || ids.selects_only_some_tasks(id) => rows.extend(
                    tasks
                        .indices()
                        .map(|it| SacctRow { tasks: Array::from_indices(vec![it]).ok(), ..row.clone() }),
                ),
                _ => rows.push(row),
            }
        }
    }
    rows.sort_by_key(|row| (row.id, row.single_task_index().is_none(), row.single_task_index()));
    if !cli.duplicates && states.is_some() {
        // As in Slurm, a job is shown with the latest of its runs in these states.
        rows.reverse();
        rows.dedup_by(|earlier, later| earlier.id == later.id && earlier.tasks == later.tasks);
        rows.reverse();
    }
    if needs_files {
        for rows in rows.chunk_by_mut(|a, b| a.id == b.id) {
            let submission = JobSubmission::fetch(&mut connection, rows[0].id)?.map(Rc::new);
            rows.iter_mut().for_each(|row| row.submission.clone_from(&submission));
        }
    }
    if cli.batch_script {
        rows.dedup_by_key(|row| row.id);
        return rows.iter().try_for_each(|row| print_script(row, printer)).map(|()| 0);
    }
    let needs_steps = !cli.allocations || cli.json.is_given() || table.has_any_field(&["TotalCPU"]);
    let mut steps =
        if needs_steps { StepEntries::fetch(&mut connection, &rows)? } else { StepEntries::default() };
    let is_shown = |row: &SacctRow| match &row.step {
        Some(step) => !cli.allocations && ids.accepts_step(row.id, row.single_task_index(), step),
        None => {
            row.tasks.is_some() && row.single_task_index().is_none()
                || ids.accepts_step(row.id, row.single_task_index(), "")
        }
    };
    let jobs = rows.into_iter().map(|row| {
        let mut rows = steps.expand(row);
        rows.retain(|row| {
            row.step.is_none() || row.entry.started_ms < window.1 && row.entry.ended_ms >= window.0
        });
        if cli.truncate {
            rows.iter_mut().for_each(|row| truncate_to_window(&mut row.entry, window));
        }
        rows
    });
    if cli.json.is_given() {
        let jobs = jobs.filter(|rows| rows.iter().any(is_shown));
        let job = |rows: Vec<SacctRow>| json::accounting::job(&rows[0], &rows[1..], is_shown);
        return json::print_list(printer, &cluster, "jobs", jobs.map(job));
    }
    table.write_rows(printer.out, &cli.style, jobs.flatten().filter(is_shown))?;
    Ok(0)
}

/// Whether a pending job may start before the end of the time window.
fn is_eligible(job: &SlurmJobRow, (_, until_ms): (u64, u64)) -> bool {
    match job.reason() {
        "BeginTime" if until_ms == NOT_ENDED_MS => false,
        "JobArrayTaskLimit" => true,
        _ => (1..until_ms).contains(&job.eligible_ms()),
    }
}

fn parse_groups(given: Option<&str>) -> Result<Vec<u32>, CliError> {
    let mut gids = Vec::new();
    for word in comma_list_items(given) {
        match (nix::unistd::Group::from_name(word), word.parse()) {
            (Ok(Some(group)), _) => gids.push(group.gid.as_raw()),
            (_, Ok(gid)) => gids.push(gid),
            _ => return Err(CliError::message(format!("Invalid group id: {}", escaped(word)))),
        }
    }
    Ok(gids)
}

/// Cuts off the part of a run that lies outside the time window. The window's last second is not counted.
fn truncate_to_window(entry: &mut AccountingEntry, (from_ms, until_ms): (u64, u64)) {
    if entry.started_ms == 0 {
        return;
    }
    let now_ms = jiff::Timestamp::now().as_millisecond() as u64;
    let last_ms = match (until_ms, entry.ended_ms) {
        (NOT_ENDED_MS, NOT_ENDED_MS) => now_ms,
        (NOT_ENDED_MS, ended_ms) => ended_ms,
        _ => until_ms - 1000,
    };
    if entry.started_ms >= from_ms && entry.ended_ms <= last_ms {
        return;
    }
    entry.ended_ms = entry.ended_ms.min(last_ms);
    entry.started_ms = entry.started_ms.max(from_ms).min(entry.ended_ms);
    let whole_seconds = entry.ended_ms / 1000 - entry.started_ms / 1000;
    entry.elapsed_ms = entry.elapsed_ms.next_multiple_of(1000).min(whole_seconds * 1000);
}

fn print_script(row: &SacctRow, printer: &mut CommandPrinter<'_>) -> Result<(), CliError> {
    printer.print_raw(&format!("Batch Script for {}\n{}\n", row.id, "-".repeat(80)))?;
    let script = row.submission.as_ref().and_then(|it| it.script.as_deref()).unwrap_or(b"NONE");
    // An operator may be looking at another user's text.
    if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        let text = String::from_utf8_lossy(script).replace('\t', "        ");
        text.lines().try_for_each(|line| printer.print_line(line))?;
    } else {
        printer.out.write_all(script)?;
    }
    printer.print_raw("\n")
}

/// Fetches the accounting entries of the runs of jobs and tasks, without steps and array totals.
pub(super) fn fetch_accounted_jobs(
    connection: &mut SchedulerConnection,
    selection: &JobDetailFilter,
    ids: &SlurmJobIdFilter,
    window: (u64, u64),
) -> Result<Vec<AccountingEntry>, CliError> {
    let query = AccountingQuery {
        ids: ids.job_ids(),
        uids: selection.uids.iter().copied().map(u64::from).collect(),
        names: selection.names.clone(),
        without_steps: true,
        start_key: [window.0, 0, 0],
        until_ms: window.1,
        by_run: true,
        ..AccountingQuery::default()
    };
    let mut entries = job::fetch_accounting_entries(connection, &query)?;
    let arrays: BTreeSet<u64> = entries.iter().filter(|it| it.position > 0).map(|it| it.id).collect();
    entries.retain(|it| {
        it.position > 0 || !arrays.contains(&it.id) && (it.kernel != SCRIPT_KERNEL || it.subtasks <= 1)
    });
    Ok(entries)
}

/// Adds accounting entries for the jobs that have not started, which the accounting database lacks.
fn add_unstarted_jobs(
    connection: &mut SchedulerConnection,
    entries: &mut Vec<AccountingEntry>,
    open: &[SlurmJobRow],
) -> Result<(), CliError> {
    let accounted_jobs: BTreeSet<u64> = entries.iter().map(|entry| entry.id).collect();
    let mut arrays = BTreeSet::new();
    for job in open.iter().filter(|job| !accounted_jobs.contains(&job.detail.id)) {
        if job.detail.is_array {
            arrays.insert(job.detail.id);
        } else {
            entries.push(entry_from_job(job));
        }
    }
    if arrays.is_empty() {
        return Ok(());
    }
    // The scheduler lists the tasks of such an array, the cancelled ones included, if it is asked by number.
    let query = AccountingQuery {
        ids: arrays.into_iter().collect(),
        without_steps: true,
        until_ms: NOT_ENDED_MS,
        by_run: true,
        ..AccountingQuery::default()
    };
    let fetched = job::fetch_accounting_entries(connection, &query)?;
    entries.extend(fetched.into_iter().filter(|entry| entry.position > 0));
    Ok(())
}

fn entry_from_job(job: &SlurmJobRow) -> AccountingEntry {
    let (detail, scheduling) = (&job.detail, &job.detail.resource_request.scheduling);
    let (policy, notes) =
        (detail.resource_request.policy(), *detail.resource_request.annotations.clone().unwrap_or_default());
    AccountingEntry {
        id: detail.id,
        uid: detail.uid.into(),
        submitted_ms: detail.submitted_ms,
        ended_ms: NOT_ENDED_MS,
        limit_ms: detail.limit_ms,
        cores: job.run.cores.into(),
        asked_bytes: scheduling.mem_bytes,
        name: detail.name.clone(),
        user: values::look_up_user(detail.uid).name,
        account: scheduling.account.clone(),
        queue: scheduling.queue.clone(),
        qos: policy.qos.clone(),
        reservation: policy.reservation.clone(),
        licenses: policy.licenses.to_string(),
        features: policy.constraint.to_string(),
        comment: notes.comment,
        wckey: notes.wckey,
        state: job.run.state.word().to_owned(),
        number: job.run.number,
        interactive: detail.resource_request.is_interactive().into(),
        tasks: job.run.tasks.as_ref().map(super::ids::format_task_list).unwrap_or_default(),
        ..AccountingEntry::default()
    }
}

/// Whether a job, currently in state `now`, was in state `wanted` at some time between `from` and `until`.
fn was_in_state(
    wanted: SlurmJobState,
    entry: &AccountingEntry,
    now: SlurmJobState,
    (from, until): (u64, u64),
) -> bool {
    // As in Slurm, a state that a job has left in the window's first second does not count.
    let is_after_first_second = |ms: u64| ms / 1000 > from / 1000;
    match wanted {
        PENDING => {
            now == PENDING
                || is_after_first_second(entry.started_ms)
                || entry.started_ms == 0
                    && is_after_first_second(entry.ended_ms)
                    && entry.ended_ms != NOT_ENDED_MS
        }
        RUNNING => (1..until).contains(&entry.started_ms) && is_after_first_second(entry.ended_ms),
        _ => now == wanted && (entry.ended_ms < until || until == NOT_ENDED_MS),
    }
}

impl SacctCli {
    fn field_list(&self) -> String {
        let preset = [(self.brief, BRIEF_FIELDS), (self.long, LONG_FIELDS)]
            .into_iter()
            .filter(|it| it.0)
            .map(|it| it.1);
        let given: Vec<&str> = preset.chain(self.format.iter().map(String::as_str)).collect();
        let default_fields = || {
            std::env::var("SACCT_FORMAT")
                .ok()
                .filter(|it| !it.is_empty())
                .unwrap_or(DEFAULT_FIELDS.to_owned())
        };
        if given.is_empty() { default_fields() } else { given.join(",") }
    }

    /// Returns the start and end of the time window that sacct lists, in ms. As in Slurm, the defaults depend on `-j`
    /// and `-s`.
    fn time_window(&self, now: &ZonedDateTime) -> Result<(u64, u64), CliError> {
        let ms = |given: &str| {
            let at = parse_slurm_time(given, now)
                .ok_or_else(|| CliError::message(format!("Invalid time specification: {}", escaped(given))));
            Ok::<u64, CliError>(at?.as_millisecond().try_into().unwrap_or(0))
        };
        let from = match self.starttime.as_deref() {
            Some(given) => ms(given)?,
            None if !self.jobs.is_empty() => 0,
            None => ms(if self.state.is_some() { "now" } else { "today" })?,
        };
        let until =
            match self.endtime.as_deref().or(self.starttime.as_deref().filter(|_| self.state.is_some())) {
                // The scheduler's clock may be ahead of this host's.
                None | Some("now") => NOT_ENDED_MS,
                Some(given) => ms(given)? + 1000,
            };
        if until <= from {
            return Err(CliError::message("Start time requested is after end time: give -S too"));
        }
        Ok((from, until))
    }
}

/// Parses dcacct's time formats, and Slurm's `MMDD[YY]`, `MM/DD[/YY]`, `MM.DD[.YY]` and `DATE-HH:MM`.
fn parse_slurm_time(given: &str, now: &ZonedDateTime) -> Option<jiff::Timestamp> {
    let as_iso = slurm_date_as_iso(given, now.year());
    acct::parse_query_time(&as_iso, now).or_else(|| acct::parse_query_time(given, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sacct_accepts_slurm_date_formats() {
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
            assert_eq!(parse_slurm_time(given, &now), Some(wanted.parse().unwrap()), "{given}");
        }
        assert_eq!(parse_slurm_time("1345", &now), None);
    }
}
