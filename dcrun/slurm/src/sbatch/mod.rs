//! `sbatch`: dcbatch with Slurm's defaults, variables, messages and statuses.

pub(super) mod export;
mod resources;
pub(super) mod slurm_only;
pub(super) mod translate;
pub(super) mod variables;

use super::SLURM_VERSION;
use super::given_options::GivenOptions;
use super::outage::{self, SchedulerOutage};
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches};
use dc_cli::CliError;
use dc_model::exit::DC_ERROR;
use dc_sys::files::escaped;
use dcrun_commands::batch::script::{BatchScript, DirectivePrefix};
use dcrun_commands::batch::{DcbatchCli, options, script};
use dcrun_commands::{CommandPrinter, SchedulerArgs, batch};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const COMMAND_NAME: &str = "sbatch";
/// Slurm's exit status for an option that it cannot parse. Its other errors exit with 1.
const EXIT_BAD_OPTION: u8 = 255;

pub(crate) fn main() -> ExitCode {
    let mut out = io::stdout();
    let ended =
        run(&mut CommandPrinter { name: COMMAND_NAME, out: &mut out }).map_err(|failed| match failed {
            CliError::Other(_) => {
                slurm_error(format!("Batch job submission failed: {}", outage::failure_message(&failed)))
            }
            other => other,
        });
    dc_cli::finish_command(COMMAND_NAME, &mut out, ended)
}

pub(super) fn slurm_error(text: impl std::fmt::Display) -> CliError {
    CliError::WithStatus(1, text.to_string().lines().map(|line| format!("error: {line}\n")).collect())
}

pub(super) fn bad_option_error(text: impl std::fmt::Display) -> CliError {
    CliError::WithStatus(EXIT_BAD_OPTION, format!("error: {text}"))
}

pub(super) fn sbatch_clap_command() -> Command {
    with_slurm_only_options(DcbatchCli::command().name(COMMAND_NAME).after_help("See dcbatch(1)."))
}

/// Adds the sbatch options that dcbatch lacks.
pub(super) fn with_slurm_only_options(command: Command) -> Command {
    // As with getopt, the word after an option is its value, even if it starts with a hyphen.
    let any_value = |arg: clap::Arg| {
        let has_value = !arg.is_positional() && arg.get_action().takes_values();
        if has_value && !arg.is_require_equals_set() { arg.allow_hyphen_values(true) } else { arg }
    };
    command.disable_version_flag(true).mut_args(any_value).args(slurm_only::slurm_only_clap_args())
}

fn parse_sbatch_words(
    command: &mut Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<ArgMatches, clap::Error> {
    command.try_get_matches_from_mut(std::iter::once(COMMAND_NAME.into()).chain(words))
}

fn run(output: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let command = &mut sbatch_clap_command();
    let typed: Vec<OsString> = std::env::args_os().skip(1).collect();
    let first = match parse_sbatch_words(command, typed.clone()) {
        Err(help) if !help.use_stderr() => return output.print_raw(&help.render().to_string()).map(|()| 0),
        parsed => parsed.map_err(|error| bad_option_error(options::clap_error_line(&error)))?,
    };
    if first.contains_id("version") || first.contains_id("usage") {
        let text = if first.contains_id("usage") {
            command.render_usage().to_string()
        } else {
            SLURM_VERSION.into()
        };
        return output.print_line(&text).map(|()| 0);
    }
    let script = read_script(&DcbatchCli::from_arg_matches(&first)?)?;
    let header = directive_words(command, &script)?;
    let words = header
        .iter()
        .map(Into::into)
        .chain(variables::options_from_environment(std::env::var_os))
        .chain(typed);
    let matches = parse_sbatch_words(command, words)
        .map_err(|error| bad_option_error(options::clap_error_line(&error)))?;
    GivenOptions::from_matches(&matches).print_if_verbose(COMMAND_NAME);
    let mut cli = DcbatchCli::from_arg_matches(&matches)?;
    batch::apply_rerun_order(&mut cli);
    let mut warnings = slurm_only::check_slurm_only_options(&matches, &mut cli.options)?;
    if !matches.contains_id("ignore-pbs") {
        check_foreign_directives(&script)?;
    }
    warnings.extend(translate::translate_sbatch_options(&mut cli.options, &script.name)?);
    cli.sched.outage_wait =
        Some(if cli.test_only { outage::LONG_OUTAGE_TIMEOUT } else { outage::OUTAGE_TIMEOUT });
    let cluster =
        requested_cluster_name(matches.get_one::<String>("clusters").map(String::as_str), &cli.sched)?;
    let mut vars =
        export::exported_environment(cli.options.export.take().as_deref(), batch::login_environment());
    if matches.contains_id("get-user-env") {
        export::add_login_variables(&mut vars);
    }
    let (name, value) = dc_model::node::gres::GPU_NUMBERS_REQUEST;
    if vars.iter().all(|(exported, _)| exported != name) {
        vars.push((name.into(), value.into()));
    }
    let submitted = batch::submit_script(&cli, &script, vars);
    if let Some(outage) =
        submitted.as_ref().err().and_then(SchedulerOutage::from_error).filter(|_| cli.test_only)
    {
        return super::query::print_unprefixed_error(output, &format!("allocation failure: {outage}"));
    }
    let submitted = submitted?;
    match submitted.id {
        Some(_) if matches.contains_id("quiet") => {}
        Some(id) if cli.parsable => {
            output.print_line(&cluster.map_or(id.to_string(), |name| format!("{id};{name}")))?
        }
        Some(id) => {
            let on = cluster.map(|name| format!(" on cluster {name}")).unwrap_or_default();
            output.print_line(&format!("Submitted batch job {id}{on}"))?;
        }
        None if cli.test_only => output.print_error(&submitted.summary)?,
        None => {}
    }
    // Flush the job number before the warnings: some tools read only the first line of both streams combined.
    output.out.flush()?;
    warnings
        .iter()
        .chain(&submitted.warnings)
        .try_for_each(|text| output.print_error(&format!("Warning: {text}")))?;
    let Some(id) = submitted.id.filter(|_| cli.wait) else { return Ok(0) };
    let retrying = "error: Currently unable to load job state information, retrying";
    let warn_outage =
        || dc_cli::print_error_line(COMMAND_NAME, &format!("{retrying}: {}", SchedulerOutage::DOWN));
    let end = batch::wait_until_ended(submitted.target, id, warn_outage)
        .map_err(|why| slurm_error(why.to_string()))?;
    // A script that could not start has no output file in which its user would find the reason.
    if end.status == DC_ERROR && end.script_status != DC_ERROR && !end.reason.is_empty() {
        output.print_error(&format!("error: job {id} has failed: {}", end.reason))?;
    }
    Ok(end.script_status)
}

fn read_script(cli: &DcbatchCli) -> Result<BatchScript, CliError> {
    if let Some(command) = &cli.wrap {
        return Ok(BatchScript::from_wrap_command(command));
    }
    let chdir = cli.options.chdir.as_deref();
    let file = cli.script.first().map(|given| resolve_script_path(given, chdir));
    let text = script::read_script(file.as_deref()).map_err(|failed| match cli.script.first() {
        Some(given) => slurm_error(format!("Unable to open file {}", escaped(given))),
        None => slurm_error(failed.to_string()),
    })?;
    if text.trim_ascii().is_empty() {
        return Err(slurm_error("Batch script is empty!"));
    }
    if !text.starts_with(b"#!") {
        return Err(slurm_error(
            "This does not look like a batch script.  The first\n\
             line must start with #! followed by the path to an interpreter.\nFor instance: #!/bin/sh",
        ));
    }
    let script = BatchScript::from_file(file.as_deref(), text).map_err(|why| slurm_error(why.to_string()))?;
    Ok(if file.is_some() { script } else { BatchScript { name: COMMAND_NAME.to_owned(), ..script } })
}

/// Resolves a script's path. As in Slurm, one that does not begin with a dot is first looked for in the directory of
/// the command line's `-D`. A name without a directory is also searched in PATH.
fn resolve_script_path(given: &OsString, chdir: Option<&str>) -> PathBuf {
    if let Some(directory) = chdir
        && !given.as_encoded_bytes().starts_with(b".")
    {
        let file = Path::new(directory).join(given);
        if file.is_file() {
            return file;
        }
    }
    let here = PathBuf::from(given);
    let path = std::env::var_os("PATH").filter(|_| !here.exists() && here.components().count() == 1);
    let mut elsewhere = path.iter().flat_map(std::env::split_paths).map(|dir| dir.join(&here));
    elsewhere.find(|file| file.is_file()).unwrap_or_else(|| here.clone())
}

/// Returns the option words of the script's `#SBATCH` and `#DC` lines, after checking that each line parses.
fn directive_words(command: &mut Command, script: &BatchScript) -> Result<Vec<String>, CliError> {
    let checked = script.directive_words(true, |_: DirectivePrefix, words| {
        let matches = parse_sbatch_words(command, words.iter().map(Into::into))
            .map_err(|error| options::clap_error_line(&error))?;
        match matches.get_raw("script").and_then(|mut words| words.next()) {
            Some(word) => Err(format!("Invalid directive found in batch script: {}", escaped(word))),
            None => Ok(words),
        }
    });
    checked.map_err(bad_option_error)
}

/// Refuses PBS and LSF directives, which Slurm obeys but dc does not.
fn check_foreign_directives(script: &BatchScript) -> Result<(), CliError> {
    let has =
        |mark: &&str| script.leading_comment_lines(true).any(|(_, line)| line.starts_with(mark.as_bytes()));
    match ["#PBS ", "#BSUB "].into_iter().find(has) {
        Some(mark) => {
            Err(slurm_error(format!("{mark}lines are not read: write #SBATCH lines, or give --ignore-pbs")))
        }
        None => Ok(()),
    }
}

/// Checks `--clusters`, and returns the cluster's name if that option was given.
pub(super) fn requested_cluster_name(
    given: Option<&str>,
    sched: &SchedulerArgs,
) -> Result<Option<String>, CliError> {
    let Some(given) = given.filter(|given| !given.is_empty()) else {
        return Ok(None);
    };
    let own = sched.connect()?.cluster_setup(nix::unistd::getuid().as_raw())?.name;
    if given.split(',').any(|name| name == own || name == "all") {
        return Ok(Some(own));
    }
    let given = escaped(given);
    Err(slurm_error(format!(
        "'{given}' is an invalid entry for --clusters: this is cluster {own}; DC_SCHED names another"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Result<options::BatchOptions, String> {
        let command = &mut sbatch_clap_command();
        let script = BatchScript::parse("job".to_owned(), format!("#!/bin/sh\n{text}").into()).unwrap();
        let words = directive_words(command, &script).map_err(|failed| failed.to_string())?;
        let matches = parse_sbatch_words(command, words.into_iter().map(Into::into)).unwrap();
        let mut options = DcbatchCli::from_arg_matches(&matches).unwrap().options;
        slurm_only::check_slurm_only_options(&matches, &mut options).map_err(|failed| failed.to_string())?;
        Ok(options)
    }

    #[test]
    fn sbatch_directives_parse_as_in_slurm() {
        let text = "  # indented\n#SBATCH --out o --depend=afterok:1 -t -1#never\n  #SBATCH -n 9\n#SBATCH--tasks 2\n\
                    #SBATCH --exclusive=user --nice -J 'a #b' --parsable -k\ntrue\n#SBATCH -c 2\n";
        let it = options(text).unwrap();
        let given =
            [&it.output, &it.dependency, &it.time, &it.ntasks_per_node, &it.job_name].map(Option::as_deref);
        assert_eq!(given, ["o", "afterok:1", "-1", "2", "a #b"].map(Some));
        assert_eq!((it.exclusive, it.ntasks, it.cpus_per_task), (true, None, None));
    }

    #[test]
    fn dcs_own_options_make_no_abbreviation_of_slurm_ambiguous() {
        let it = options("#SBATCH --ch d --res r\n").unwrap();
        assert_eq!([&it.chdir, &it.policy.reservation].map(Option::as_deref), ["d", "r"].map(Some));
    }

    #[test]
    fn unknown_ambiguous_and_unsupported_options_are_refused() {
        for (line, why) in [
            ("--nonsense", "line 2: unexpected argument '--nonsense'"),
            ("--no 1", "'--no'"),
            ("-J a b", "Invalid directive found in batch script: b"),
            ("--mail-type=x", "--mail-type"),
            ("--bb x", "--bb is not supported"),
        ] {
            let output = options(&format!("#SBATCH {line}\n")).unwrap_err();
            assert!(output.contains(why), "{line}: {output}");
        }
    }
}
