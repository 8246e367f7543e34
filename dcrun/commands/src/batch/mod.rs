//! `dcbatch`: submits a script, which runs in an allocation of its own.

mod array;
pub mod options;
pub mod policy;
pub mod record;
pub mod request;
mod rerun;
mod sbatch_compat;
pub mod script;
pub mod shape;
mod stored;
pub mod tmp_disk;
mod variables;
mod wait;

pub use record::login_environment;
pub use rerun::apply_rerun_order;
pub use sbatch_compat::ALWAYS_EXPORTED_VARIABLES;
pub(crate) use stored::build_stored_job;
pub use wait::wait_until_ended;

use super::{CliError, CommandPrinter, SchedulerArgs};
use clap::Parser;
use dc_client::{
    ClusterError, PRE_SUBMIT_RETRY_TIMEOUT, PreparedSubmission, SchedulerConnection, SchedulerTarget,
};
use dc_config::UserDirs;
use dc_model::exit::{DC_ERROR, OUT_OF_MEMORY, TIME_LIMIT};
use dcrun_run::prepare::{CommandFiles, check_overwrites};
use options::BatchOptions;
use request::BatchRequest;
use script::BatchScript;
use std::ffi::OsString;
use std::path::Path;

const EXAMPLES: &str = "Examples:
  dcbatch -n 64 -t 2h job.sh            # 64 tasks for two hours
  dcbatch -c 4 --mem 8G --wrap './fit'  # a command instead of a script
  dcbatch -a 1-100 task.sh              # an array; see $DC_ARRAY_TASK_ID
  dcbatch -d afterok:12 next.sh         # after job 12 has succeeded

Options can also stand in the script, on lines that begin with #DC or #SBATCH. See dcbatch(1).";

#[derive(Parser, Debug)]
#[command(
    name = "dcbatch",
    version,
    about = "Submits a script to a cluster: it runs once, with cores for the dcruns in it",
    after_help = EXAMPLES,
    args_override_self = true,
    infer_long_args = true
)]
pub struct DcbatchCli {
    #[command(flatten)]
    pub options: BatchOptions,
    /// Run this shell command instead of a script
    #[arg(long, value_name = "COMMAND", conflicts_with = "script")]
    pub wrap: Option<OsString>,
    /// Wait for the script to end, and exit with its status
    #[arg(short = 'W', long)]
    pub wait: bool,
    /// Say whether the script could run, and what it would get; submit nothing
    #[arg(long, aliases = ["te", "tes", "test", "test-"])]
    pub test_only: bool,
    /// Print only the job's number
    #[arg(long)]
    pub parsable: bool,
    /// Submit nothing if this user has a job with this key, and print that job's number
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    once: Option<String>,
    #[command(flatten)]
    pub sched: SchedulerArgs,
    /// The script, and its arguments; standard input without it
    #[arg(value_name = "SCRIPT", trailing_var_arg = true)]
    pub script: Vec<OsString>,
}

/// Runs `dcbatch` and returns its exit status.
///
/// # Errors
/// Fails if the script was not submitted.
pub(crate) fn run(cli: DcbatchCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let file = cli.script.first().map(Path::new);
    let script = match &cli.wrap {
        Some(command) => BatchScript::from_wrap_command(command),
        None => BatchScript::from_file(file, script::read_script(file)?)?,
    };
    let (header, ignored) = script.supported_options()?;
    if !ignored.is_empty() {
        let list = ignored.join(", ");
        printer.print_error(&format!("{}: ignored, dc has no such options: {list}", script.name))?;
    }
    let checked = sbatch_compat::check_directives(&script.text, !header.is_empty());
    if let Some(warning) = checked.map_err(|why| CliError::message(format!("{}: {why}", script.name)))? {
        printer.print_error(&format!("{}: {warning}", script.name))?;
    }
    // The last of repeated options wins, so the script's options go before the command line's.
    let mut words: Vec<OsString> = std::env::args_os().collect();
    words.splice(1..1, header.into_iter().map(OsString::from));
    let mut cli = DcbatchCli::try_parse_from(words)
        .map_err(|error| CliError::message(options::clap_error_line(&error)))?;
    apply_rerun_order(&mut cli);
    if let Some(list) = &cli.options.dependency {
        cli.options.dependency =
            Some(dcrun_run::naming::with_job_numbers(list, || cli.sched.resolver_of_configured())?);
    }
    let BatchSubmitResult { id, summary, warnings, target } =
        submit_script(&cli, &script, login_environment())?;
    warnings.iter().try_for_each(|warning| printer.print_error(warning))?;
    if cli.test_only {
        printer.print_line(&summary)?;
    }
    let Some(id) = id else { return Ok(0) };
    printer.print_raw(&if cli.parsable {
        format!("{id}\n")
    } else {
        format!("Submitted batch job {id}\n")
    })?;
    if !cli.wait {
        return Ok(0);
    }
    let wait::BatchJobEnd { status, reason, .. } = wait_until_ended(target, id, || {})?;
    // A single script's own status needs no explanation.
    let is_array = cli.options.array.is_some();
    if !reason.is_empty() && (is_array || matches!(status, DC_ERROR | TIME_LIMIT | OUT_OF_MEMORY)) {
        printer.print_error(&format!("job {id} has failed: {reason}"))?;
    }
    Ok(status)
}

pub struct BatchSubmitResult {
    /// The job's number; `None` with `--test-only`, and in a rerun that has no task to run.
    pub id: Option<u64>,
    /// With `--test-only`, the resources that the script would get.
    pub summary: String,
    pub warnings: Vec<String>,
    pub target: SchedulerTarget,
}

/// Submits a script with `vars` as its environment. With `--test-only`, only checks whether it could run.
pub fn submit_script(
    cli: &DcbatchCli,
    script: &BatchScript,
    vars: Vec<(OsString, OsString)>,
) -> Result<BatchSubmitResult, CliError> {
    let options = &cli.options;
    let (scheduling, policy) =
        options.policy.resolve(options.queue.as_deref(), options.account.as_deref())?;
    let user_dirs =
        UserDirs::from_variables(|name| vars.iter().find(|var| var.0 == name).map(|var| var.1.clone()));
    let lists = options.nodelist.iter().chain(&options.exclude);
    let named = super::filter::expand_hosts(lists).unwrap_or_default();
    let target = cli.sched.scheduler_target_for_dirs(&user_dirs)?;
    let (mut connection, (nodes, tmp_bytes)) = SchedulerConnection::retry_until_answered(
        None,
        &target,
        PRE_SUBMIT_RETRY_TIMEOUT,
        &(),
        |connection| {
            let nodes = connection.queue_nodes(&scheduling, policy.as_deref(), &named, &())?;
            Ok((nodes, tmp_disk::scheduled_bytes(options, connection)?))
        },
    )?;
    let from = record::SubmitContext {
        cwd: std::env::current_dir()?,
        vars,
        scheduler: if target.is_explicit { Some(target.display_address()) } else { None },
        config: dc_config::find_config_file(&user_dirs).map_err(ClusterError::from)?,
    };
    let mut request =
        BatchRequest::new(script, cli.script.get(1..).unwrap_or_default(), options, &nodes, from)?;
    check_overwrites(&request.record, files_of_script(cli, script))?;
    request.resource_request.tmp_bytes = tmp_bytes;
    let mut warnings = Vec::from_iter(request::save_by_warning(options));
    warnings.extend(tmp_disk::warning(options, tmp_bytes));
    warnings.extend(policy::partition_warning(options, &mut connection));
    warnings.extend(dcrun_run::cli::stall::hidden_hang_warning(&request.record.options));
    // Slurm's sbatch says nothing of this, and tools take its standard error for a failure.
    if !options.is_slurm && (options.mem.is_some() || options.mem_per_cpu.is_some()) && !cli.test_only {
        warnings.extend(dcrun_run::backend::cluster::unenforced_memory_warning(&nodes));
    }
    if let Some((given, ns)) = options.begin.as_ref().zip(request.resource_request.waits.begin_ns.as_mut()) {
        *ns = super::begin_time::relative_begin_to_delay(given, *ns);
    }
    if cli.test_only {
        let BatchRequest { record, resource_request } = request;
        let times = record.options.array.as_ref().map(|array| match array.count() {
            1 => ", once".to_owned(),
            count => format!(", {count} times, at most {} at once", record.options.ranks),
        });
        let text = connection.test_submission(resource_request, record)?.unwrap_or_default();
        let (shape, warning) = text.split_once('\n').unwrap_or((&text, ""));
        if !warning.is_empty() {
            warnings.push(warning.to_owned());
        }
        let summary = shape.to_owned() + &times.unwrap_or_default();
        return Ok(BatchSubmitResult { id: None, summary, warnings, target });
    }
    let rerun::RecordedScript::ToSubmit(recording) = rerun::record_script(cli, script, &mut request)? else {
        return Ok(BatchSubmitResult { id: None, summary: String::new(), warnings, target });
    };
    let BatchRequest { record, resource_request } = request;
    let submission = PreparedSubmission::new(&record, resource_request)?;
    let submission = cli.once.iter().fold(submission, |submission, key| submission.with_idempotency_key(key));
    let (mut connection, accepted) = submission.send(connection, &target, &())?;
    let mut uuid = record.uuid;
    // With `--once` the job may be that of an earlier submission.
    if cli.once.is_some()
        && let Some(row) = connection.list_jobs(vec![accepted.id], true, &()).unwrap_or_default().first()
    {
        uuid = row.uuid;
    }
    connection.close();
    dcrun_run::naming::record_submission(uuid, accepted.id);
    if let Some(recording) = recording.filter(|_| uuid == record.uuid) {
        recording.save(Some((accepted.id, &target)));
    }
    warnings.extend(accepted.warning);
    Ok(BatchSubmitResult { id: Some(accepted.id), summary: String::new(), warnings, target })
}

fn files_of_script(cli: &DcbatchCli, script: &BatchScript) -> CommandFiles {
    let mut files = CommandFiles { reads_arguments: !script.is_wrapped, ..CommandFiles::default() };
    if !script.is_wrapped {
        let path = if script.path.is_empty() { "/dev/stdin" } else { &script.path };
        files.reads.push(("the job's script", path.into()));
    }
    if let Some(file) = cli.options.array.as_deref().and_then(array::task_file) {
        files.reads.push(("the file of the array's tasks", file.to_owned()));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dcbatch_accepts_attached_values_and_script_arguments() {
        let parse = |line: &str| <DcbatchCli as clap::Parser>::try_parse_from(line.split(' '));
        let cli = parse("dcbatch -N2 -t10 job.sh -N3 --help").unwrap();
        assert_eq!((cli.options.nodes.as_deref(), cli.options.time.as_deref()), (Some("2"), Some("10")));
        assert_eq!(cli.script, ["job.sh", "-N3", "--help"]);
        assert!(parse("dcbatch --nodez 2 job.sh").is_err());
    }
}
