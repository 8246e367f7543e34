//! `dcbatch`: submits a script, which runs in an allocation of its own.

mod array;
mod layout;
pub(super) mod options;
pub(super) mod policy;
mod record;
pub(super) mod script;
mod slurm;
mod stored;
mod wait;

pub(super) use record::login_environment;
pub(super) use stored::of_script;

use super::{Failed, Said, SchedArgs, begin};
use array::Tasks;
use clap::Parser;
use dc_client::{ClusterError, Connection, PATIENCE_BEFORE, Submission};
use dc_config::Surroundings;
use dc_model::cluster::{Hold, Waits, Wants};
use dc_model::exit::{DC_ERROR, OUT_OF_MEMORY, TIME_LIMIT};
use dc_spool::files::shown;
use jiff::Zoned;
use layout::Layout;
use options::Options;
use script::Script;
use std::ffi::OsString;

#[derive(Parser, Debug)]
#[command(
    name = "dcbatch",
    version,
    about = "Submits a script to a cluster: it runs once, with cores for the dcruns in it",
    after_help = "See dcbatch(1).",
    args_override_self = true
)]
pub struct Cli {
    #[command(flatten)]
    options: Options,
    /// Run this shell command instead of a script
    #[arg(long, value_name = "COMMAND", conflicts_with = "script")]
    wrap: Option<OsString>,
    /// Wait for the script to end, and exit with its status
    #[arg(short = 'W', long)]
    wait: bool,
    /// Say whether the script could run, and what it would get; submit nothing
    #[arg(long)]
    test_only: bool,
    /// Print only the job's number
    #[arg(long)]
    parsable: bool,
    /// Submit nothing if this user has a job with this key, and print that job's number
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    once: Option<String>,
    #[command(flatten)]
    sched: SchedArgs,
    /// The script, and its arguments; standard input without it
    #[arg(value_name = "SCRIPT", trailing_var_arg = true)]
    script: Vec<OsString>,
}

/// Runs the command; gives the exit status.
///
/// # Errors
/// When nothing was submitted.
pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let script = match &cli.wrap {
        Some(command) => Script::wrap(command),
        None => Script::read(cli.script.first().map(OsString::as_os_str))?,
    };
    let (of_script, ignored) = script.options()?;
    if !ignored.is_empty() {
        let list = ignored.join(", ");
        said.complain(&format!("{}: ignored, dc has no such options: {list}", script.name))?;
    }
    let options = cli.options.or(of_script);
    let (ticket, policy) =
        options.policy.read(options.queue.as_deref(), options.account.as_deref()).map_err(Failed::own)?;
    let waits = options.dependency.as_deref().map(|given| {
        Waits::parse(given).map_err(|error| Failed::own(format!("-d {}: {error}", shown(given))))
    });
    let mut waits = waits.transpose()?.unwrap_or_default();
    let begin = options.begin.as_deref().map(|given| begin::parse(given, &Zoned::now()));
    waits.begin_ns = begin.transpose().map_err(Failed::own)?;
    waits.held = if options.hold { Hold::ByUser } else { Hold::No };
    let array = options.array.as_deref().map(Tasks::read).transpose().map_err(Failed::own)?;
    let array = array.as_ref();
    let vars = record::login_environment();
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
    let layout = Layout::of(&options, &nodes).map_err(Failed::own)?;
    let from = record::From {
        cwd: std::env::current_dir()?,
        vars,
        scheduler: target.is_named.then(|| target.shown()),
        config: dc_config::find(&surroundings).map_err(ClusterError::from)?,
    };
    let (record, inputs) =
        record::make(&script, cli.script.get(1..).unwrap_or_default(), &options, &layout, array, &from)?;
    for warning in slurm::warnings(&script.text, &record.env, &options) {
        said.complain(&format!("{}: {warning}", script.name))?;
    }
    let no_requeue = options.no_requeue && connection.version() >= dc_model::VERSION_6;
    if no_requeue != options.no_requeue {
        said.complain("--no-requeue is ignored: the scheduler must be upgraded for it")?;
    }
    let wants = Wants {
        detached: true,
        no_requeue,
        ticket,
        policy,
        inputs: inputs.encode(),
        waits,
        ..layout.request(array)
    };
    if cli.test_only {
        connection.try_out(wants, record)?.iter().try_for_each(|warning| said.complain(warning))?;
        let times = array.map(|array| {
            format!(", {} times, at most {} at once", array.indices.count(), layout.at_once(array))
        });
        said.line(&(layout.shown() + &times.unwrap_or_default()))?;
        return Ok(0);
    }
    let submission = Submission::new(&record, wants)?;
    let submission = cli.once.iter().fold(submission, |submission, key| submission.once(key));
    let (connection, accepted) = submission.send(connection, &target, &())?;
    accepted.warning.iter().try_for_each(|warning| said.complain(warning))?;
    let id = accepted.id;
    connection.close();
    said.text(&if cli.parsable { format!("{id}\n") } else { format!("Submitted batch job {id}\n") })?;
    if !cli.wait {
        return Ok(0);
    }
    let (status, reason) = wait::until_ended(target, id)?;
    // A single script's own status needs no explanation.
    if !reason.is_empty() && (array.is_some() || matches!(status, DC_ERROR | TIME_LIMIT | OUT_OF_MEMORY)) {
        said.complain(&format!("job {id} has failed: {reason}"))?;
    }
    Ok(status)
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
