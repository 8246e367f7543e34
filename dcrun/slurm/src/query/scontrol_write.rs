//! `scontrol write batch_script`: saves or prints the script that a job was submitted with.

use super::ids::SlurmJobSpec;
use super::scontrol::expand_keyword;
use super::submission::JobSubmission;
use super::{SlurmQueryArgs, print_unprefixed_error};
use dc_cli::CliError;
use dcrun_commands::CommandPrinter;
use std::io::IsTerminal;

/// Runs `write` with the words after it.
pub(super) fn run(
    words: &[String],
    is_quiet: bool,
    common: &SlurmQueryArgs,
    printer: &mut CommandPrinter<'_>,
) -> Result<u8, CliError> {
    if matches!(words.first(), Some(entity) if expand_keyword(entity, &["batch_script"]).is_none()) {
        return Err(CliError::message("only write batch_script works: the configuration is in dc.toml"));
    }
    let (id, file) = match words {
        [_, id] => (id, format!("slurm-{id}.sh")),
        [_, id, file] => (id, file.clone()),
        [] | [_] => return print_unprefixed_error(printer, "too few arguments for keyword:write"),
        _ => return print_unprefixed_error(printer, "too many arguments for keyword:write"),
    };
    let script = match fetch_script(id, common)? {
        Ok(script) => script,
        Err(why) => return print_unprefixed_error(printer, &format!("job script retrieval failed: {why}")),
    };
    if file != "-" {
        dc_sys::files::shared::write_output(file.as_ref(), script.as_ref())?;
        if !is_quiet {
            printer.print_line(&format!("batch script for job {id} written to {file}"))?;
        }
    } else if std::io::stdout().is_terminal() {
        // An operator may be looking at another user's text.
        let text = String::from_utf8_lossy(&script).replace('\t', "        ");
        text.lines().try_for_each(|line| printer.print_line(line))?;
    } else {
        printer.out.write_all(&script)?;
    }
    Ok(0)
}

/// Fetches a job's script, or the reason why there is none.
fn fetch_script(id: &str, common: &SlurmQueryArgs) -> Result<Result<Vec<u8>, &'static str>, CliError> {
    const INVALID_JOB_ID: &str = "Invalid job id specified";
    const NO_SCRIPT: &str = "Job script not specified";
    let Some(spec) = SlurmJobSpec::parse(id).filter(|spec| spec.step.is_none()) else {
        return Ok(Err(INVALID_JOB_ID));
    };
    let (mut connection, _) = common.connect()?;
    let spec = spec.resolved(&mut connection)?;
    let Some(submission) = JobSubmission::fetch(&mut connection, spec.job)? else {
        let is_known = !connection.list_jobs(vec![spec.job], true, &())?.is_empty();
        return Ok(Err(if is_known {
            "Access/permission denied, or its history is gone"
        } else {
            INVALID_JOB_ID
        }));
    };
    Ok(submission
        .script
        .filter(|script| !dc_model::job::script::is_placeholder_script(script))
        .ok_or(NO_SCRIPT))
}
