//! The subtasks of an MPI job with several programs: one for each rank. The job record describes the first program and
//! its domain; the subtasks of the others carry their own.

use super::MpiSetupError;
use crate::prepare::JobSetupError;
use crate::prepare::work::BuiltSubtasks;
use crate::request::{MpmdProgram, NewJobRequest, SubtaskSource};
use dc_domain::file::DomainFile;
use dc_model::args::{self, VARIABLE_ENTRY_PREFIX, encode_program_entry};
use dc_model::job::{DomainIdentity, JobSubtasks};
use dc_model::{Subtask, SubtaskArgs};
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;

/// Builds the subtasks of all programs of an MPMD job. `of_one` builds those of a single program.
pub(crate) fn build_mpmd_subtasks(
    job: &NewJobRequest,
    mut of_one: impl FnMut(&NewJobRequest) -> Result<BuiltSubtasks, JobSetupError>,
) -> Result<BuiltSubtasks, JobSetupError> {
    if job.other_programs.is_empty() {
        return of_one(job);
    }
    let mut of_work = |work: &SubtaskSource, ranks: u32| {
        let built = of_one(&NewJobRequest { work: work.clone(), ranks: Some(ranks), ..job.clone() })?;
        let subtasks = built.subtasks.iter().filter(|subtask| subtask.cells > 0).count();
        if subtasks < ranks as usize {
            return Err(JobSetupError::from(MpiSetupError::IdleRanks { ranks, subtasks }));
        }
        Ok(built)
    };
    let ranks = job.ranks.unwrap_or(1);
    let mut next = ranks - job.other_programs.iter().map(|part| part.ranks).sum::<u32>();
    let has_weights = matches!(job.work, SubtaskSource::Weights { .. });
    let mut first = of_work(&job.work, if has_weights { ranks } else { next })?;
    let mut all: Vec<Subtask> = first.subtasks.iter().cloned().collect();
    for (number, part) in (1..).zip(&job.other_programs) {
        let built = of_work(&part.work, part.ranks)?;
        if !has_weights {
            all.extend(built.subtasks.iter().cloned());
        }
        let [inherited, own] = [&first, &built].map(|built| built.domain.as_ref().map(DomainFile::identity));
        let args = program_args(number, part, inherited.as_ref(), own.as_ref());
        for subtask in all.iter_mut().skip(next as usize).take(part.ranks as usize) {
            (subtask.cores, subtask.args) = (part.cores, args.clone());
        }
        next += part.ranks;
        first.notes.extend(built.notes);
    }
    for subtask in &mut all {
        let own =
            job.program_variables.get(args::program(subtask.args.iter()).0 as usize).into_iter().flatten();
        let own = own.map(|variable| [&[VARIABLE_ENTRY_PREFIX], &variable[..]].concat());
        subtask.args = subtask.args.to_vec().into_iter().chain(own).collect();
    }
    if job.options.merges.iter().any(|merge| merge.kind.is_grid()) {
        first.notes.push("the merged grid has the results of the first program only".to_owned());
    }
    // There are as many as ranks, which are within the limit.
    Ok(BuiltSubtasks {
        subtasks: JobSubtasks::from_list(all).unwrap_or_default(),
        ranks,
        better_split: None,
        ..first
    })
}

/// Builds the subtask arguments for an MPMD program after the first: its path, arguments and domain variables. The
/// first program's domain variables are set to empty.
fn program_args(
    number: u32,
    part: &MpmdProgram,
    first: Option<&DomainIdentity>,
    own: Option<&DomainIdentity>,
) -> SubtaskArgs {
    let inherited = first.into_iter().flat_map(|domain| domain.env_variables(true));
    let mut variables: BTreeMap<_, _> = inherited.map(|(name, _)| (name, Vec::new())).collect();
    variables.extend(own.into_iter().flat_map(|domain| domain.env_variables(false)));
    let variables = variables
        .into_iter()
        .map(|(name, value)| [&[VARIABLE_ENTRY_PREFIX], name.as_bytes(), b"=", &value].concat());
    let words = part.kernel.iter().map(|word| word.as_bytes().to_vec());
    std::iter::once(encode_program_entry(number, part.file.as_os_str().as_bytes()))
        .chain(words)
        .chain(variables)
        .collect()
}
