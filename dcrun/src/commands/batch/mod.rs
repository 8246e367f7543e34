//! `dcbatch`: submits a script, which runs in an allocation of its own.

mod array;
pub(crate) mod layout;
pub(crate) mod options;
pub(super) mod per_gpu;
pub(crate) mod policy;
pub(crate) mod record;
pub(crate) mod request;
pub(crate) mod script;
mod slurm;
mod stored;
mod variables;
mod wait;

pub use record::login_environment;
pub use slurm::KEPT;
pub use stored::of_script;
pub use wait::until_ended;

use super::{Failed, Said, SchedArgs};
use clap::Parser;
use dc_client::{ClusterError, Connection, PATIENCE_BEFORE, Submission, Target};
use dc_config::Surroundings;
use dc_model::exit::{DC_ERROR, OUT_OF_MEMORY, TIME_LIMIT};
use dc_model::job::OpenMode;
use options::Options;
use request::Request;
use script::Script;
use std::ffi::OsString;
use std::path::Path;

#[derive(Parser, Debug)]
#[command(
    name = "dcbatch",
    version,
    about = "Submits a script to a cluster: it runs once, with cores for the dcruns in it",
    after_help = "See dcbatch(1).",
    args_override_self = true,
    infer_long_args = true
)]
pub struct Cli {
    #[command(flatten)]
    pub options: Options,
    /// Run this shell command instead of a script
    #[arg(long, value_name = "COMMAND", conflicts_with = "script")]
    pub wrap: Option<OsString>,
    /// Wait for the script to end, and exit with its status
    #[arg(short = 'W', long)]
    pub wait: bool,
    /// Say whether the script could run, and what it would get; submit nothing
    #[arg(long)]
    pub test_only: bool,
    /// Print only the job's number
    #[arg(long)]
    pub parsable: bool,
    /// Submit nothing if this user has a job with this key, and print that job's number
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    once: Option<String>,
    #[command(flatten)]
    pub sched: SchedArgs,
    /// The script, and its arguments; standard input without it
    #[arg(value_name = "SCRIPT", trailing_var_arg = true)]
    pub script: Vec<OsString>,
}

/// Runs `dcbatch` and returns its exit status.
///
/// # Errors
/// Fails if the script was not submitted.
pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let file = cli.script.first().map(Path::new);
    let script = match &cli.wrap {
        Some(command) => Script::wrap(command),
        None => Script::of_file(file, script::read(file)?)?,
    };
    let (header, ignored) = script.options()?;
    if !ignored.is_empty() {
        let list = ignored.join(", ");
        said.complain(&format!("{}: ignored, dc has no such options: {list}", script.name))?;
    }
    for warning in slurm::warnings(&script.text) {
        said.complain(&format!("{}: {warning}", script.name))?;
    }
    // The last of repeated options wins, so the script's options go before the command line's.
    let mut words: Vec<OsString> = std::env::args_os().collect();
    words.splice(1..1, header.into_iter().map(OsString::from));
    let cli = Cli::try_parse_from(words).map_err(|error| Failed::own(options::one_line(&error)))?;
    let Submitted { id, shown, warnings, target } = submit(&cli, &script, login_environment())?;
    warnings.iter().try_for_each(|warning| said.complain(warning))?;
    let Some(id) = id else { return said.line(&shown).map(|()| 0) };
    said.text(&if cli.parsable { format!("{id}\n") } else { format!("Submitted batch job {id}\n") })?;
    if !cli.wait {
        return Ok(0);
    }
    let wait::Ended { status, reason, .. } = until_ended(target, id, || {})?;
    // A single script's own status needs no explanation.
    let is_array = cli.options.array.is_some();
    if !reason.is_empty() && (is_array || matches!(status, DC_ERROR | TIME_LIMIT | OUT_OF_MEMORY)) {
        said.complain(&format!("job {id} has failed: {reason}"))?;
    }
    Ok(status)
}

pub(super) struct Submitted {
    /// The job's number; `None` with `--test-only`.
    pub id: Option<u64>,
    /// A human-readable summary of the resources that the script gets.
    pub shown: String,
    pub warnings: Vec<String>,
    pub target: Target,
}

/// Submits a script with `vars` as its environment. With `--test-only`, only checks whether it could run.
pub(crate) fn submit(
    cli: &Cli,
    script: &Script,
    vars: Vec<(OsString, OsString)>,
) -> Result<Submitted, Failed> {
    let options = &cli.options;
    let (ticket, policy) =
        options.policy.read(options.queue.as_deref(), options.account.as_deref()).map_err(Failed::own)?;
    let surroundings =
        Surroundings::of(|name| vars.iter().find(|var| var.0 == name).map(|var| var.1.clone()));
    let lists = options.nodelist.iter().chain(&options.exclude);
    let named = super::filter::hosts(lists).unwrap_or_default();
    let target = cli.sched.target_in(&surroundings)?;
    let (mut connection, nodes) =
        Connection::until_answered(None, &target, PATIENCE_BEFORE, &(), |connection| {
            connection.queue_nodes(&ticket, policy.as_deref(), &named, &())
        })?;
    connection.check_release()?;
    let from = record::From {
        cwd: std::env::current_dir()?,
        vars,
        scheduler: target.is_named.then(|| target.shown()),
        config: dc_config::find(&surroundings).map_err(ClusterError::from)?,
    };
    let mut request = Request::new(script, cli.script.get(1..).unwrap_or_default(), options, &nodes, from)?;
    let mut warnings = Vec::new();
    if connection.version() < dc_model::VERSION_6 {
        warnings = fit_version_5(options, &mut request)?;
    }
    if let Some((given, ns)) = options.begin.as_ref().zip(request.wants.waits.begin_ns.as_mut()) {
        *ns = super::begin::for_version(super::begin::as_delay(given, *ns), connection.version());
    }
    let Request { record, wants, layout, array } = request;
    let times = array.map(|array| {
        format!(", {} times, at most {} at once", array.indices.count(), layout.at_once(&array))
    });
    let shown = layout.shown() + &times.unwrap_or_default();
    if cli.test_only {
        warnings.extend(connection.try_out(wants, record)?);
        return Ok(Submitted { id: None, shown, warnings, target });
    }
    let submission = Submission::new(&record, wants)?;
    let submission = cli.once.iter().fold(submission, |submission, key| submission.once(key));
    let (connection, accepted) = submission.send(connection, &target, &())?;
    connection.close();
    warnings.extend(accepted.warning);
    Ok(Submitted { id: Some(accepted.id), shown, warnings, target })
}

/// Removes the options that protocol version 5 lacks, and returns a warning for each. Under the name sbatch, fails
/// instead.
fn fit_version_5(options: &Options, request: &mut Request) -> Result<Vec<String>, Failed> {
    const UPGRADE: &str = "the scheduler must be upgraded for it";
    let Request { record, wants, .. } = request;
    let lost = [
        ("--no-requeue", std::mem::take(&mut wants.no_requeue)),
        ("--signal", record.options.failure.warning.take().is_some()),
        ("--open-mode", record.options.node.open_mode.take() == Some(OpenMode::Append)),
        ("--hint", std::mem::take(&mut record.options.node.one_thread)),
        ("--mail-type", options.mail_type.is_some()),
        ("--comment", options.comment.is_some()),
        ("--wckey", options.wckey.is_some()),
    ];
    wants.notes = None;
    let mut lost = lost.into_iter().filter_map(|(option, is_lost)| is_lost.then_some(option)).peekable();
    match lost.peek().filter(|_| options.is_slurm) {
        Some(option) => Err(Failed::own(format!("{option}: {UPGRADE}"))),
        None => Ok(lost.map(|option| format!("{option} is ignored: {UPGRADE}")).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_touch_their_options_and_later_words_are_the_scripts() {
        let parse = |line: &str| <Cli as clap::Parser>::try_parse_from(line.split(' '));
        let cli = parse("dcbatch -N2 -t10 job.sh -N3 --help").unwrap();
        assert_eq!((cli.options.nodes.as_deref(), cli.options.time.as_deref()), (Some("2"), Some("10")));
        assert_eq!(cli.script, ["job.sh", "-N3", "--help"]);
        assert!(parse("dcbatch --nodez 2 job.sh").is_err());
    }
}
