//! A step of a script that runs again resumes without being asked to, and leaves out the subtasks that had finished. This
//! file checks that what they have left still counts.

use super::BATCH_JOB_VAR_PREFIXES;
use crate::messages::print_message;
use crate::prepare::JobSetupError;
use crate::prepare::step::StdoutKind;
use crate::script_step::is_parameter;
use crate::script_step::skip::variable_names_in;
use dc_model::job::JobRecord;
use std::collections::BTreeSet;

/// How many changed variables a message names.
const NAMED_VARIABLES_MAX: usize = 5;

/// Warns of what may be wrong with the finished subtasks. `record` has this run's environment.
///
/// # Errors
/// If their output is gone, or a variable of the command line has changed. The step then starts over.
pub(crate) fn check_finished_subtasks(
    record: &JobRecord,
    earlier_env: &[Vec<u8>],
) -> Result<(), JobSetupError> {
    let changed = changed_variables(earlier_env, &record.env);
    // The words from the first placeholder on are in the subtasks, which all have the same variables there.
    let own_words = record.subtasks.iter().take(1).flat_map(|subtask| subtask.args.iter());
    for word in record.argv.iter().map(Vec::as_slice).chain(own_words) {
        if let Some(name) = variable_names_in(word).find(|name| changed.contains(name)) {
            return Err(JobSetupError::VariableChanged { name: name.escape_ascii().to_string() });
        }
    }
    // A new start would cost a simulation its checkpoints, and what it prints is a log.
    let is_simulation = record.expects_checkpoints_or_results();
    if !is_simulation && prints_its_results(record) && StdoutKind::of_this_process() == StdoutKind::Data {
        return Err(JobSetupError::OutputOfEarlierRun);
    }
    warn_of_earlier_output(record);
    if !changed.is_empty() {
        let names: Vec<String> =
            changed.iter().take(NAMED_VARIABLES_MAX).map(|name| name.escape_ascii().to_string()).collect();
        print_message(&format!(
            "the subtasks that had finished are kept, although variables have changed since: {}{}",
            names.join(", "),
            if changed.len() > NAMED_VARIABLES_MAX { ", ..." } else { "" }
        ));
    }
    Ok(())
}

/// Warns if a script's new run may have emptied the file with the output of the finished subtasks.
pub(crate) fn warn_of_earlier_output(record: &JobRecord) {
    if prints_its_results(record)
        && matches!(StdoutKind::of_this_process(), StdoutKind::Log | StdoutKind::Data)
    {
        print_message(
            "the output of the subtasks that had finished is not printed again; -o and --merge keep it",
        );
    }
}

fn prints_its_results(record: &JobRecord) -> bool {
    let options = &record.options;
    options.streams.stdout.is_none()
        && !options.streams.result_stdout
        && options.merges.is_empty()
        && options.items.is_none()
}

/// The names of the variables that differ, without those that differ in every run.
fn changed_variables<'a>(earlier: &'a [Vec<u8>], present: &'a [Vec<u8>]) -> BTreeSet<&'a [u8]> {
    let earlier = BTreeSet::from_iter(earlier);
    let present = BTreeSet::from_iter(present);
    let mut names = BTreeSet::new();
    for &variable in earlier.symmetric_difference(&present) {
        let name = variable.split(|byte| *byte == b'=').next().unwrap_or_default();
        let is_of_job = BATCH_JOB_VAR_PREFIXES.iter().any(|prefix| variable.starts_with(prefix.as_bytes()));
        if is_parameter(name) && !is_of_job && !name.starts_with(b"SLURM") && name != b"HOSTNAME" {
            names.insert(name);
        }
    }
    names
}
