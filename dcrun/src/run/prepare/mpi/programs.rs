//! The subtasks of an MPI job with several programs: one for each rank. The job record describes the first program and
//! its domain; the subtasks of the others carry their own.

use super::MpiError;
use crate::run::prepare::SetupError;
use crate::run::prepare::work::Made;
use crate::run::request::{NewJob, Part, Work};
use dc_domain::file::DomainFile;
use dc_model::args::{VARIABLE_MARK, program_entry};
use dc_model::job::{DomainIdentity, Subtasks};
use dc_model::{Args, Subtask};
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;

/// Builds the subtasks of all programs, using a function that builds those of one.
pub fn make(
    job: &NewJob,
    mut of_one: impl FnMut(&NewJob) -> Result<Made, SetupError>,
) -> Result<Made, SetupError> {
    if job.parts.is_empty() {
        return of_one(job);
    }
    let mut of_work = |work: &Work, ranks: u32| {
        let made = of_one(&NewJob { work: work.clone(), ranks: Some(ranks), ..job.clone() })?;
        let subtasks = made.subtasks.iter().filter(|subtask| subtask.cells > 0).count();
        if subtasks < ranks as usize {
            return Err(SetupError::from(MpiError::IdleRanks { ranks, subtasks }));
        }
        Ok(made)
    };
    let ranks = job.ranks.unwrap_or(1);
    let mut next = ranks - job.parts.iter().map(|part| part.ranks).sum::<u32>();
    let has_weights = matches!(job.work, Work::Weights { .. });
    let mut first = of_work(&job.work, if has_weights { ranks } else { next })?;
    let mut all: Vec<Subtask> = first.subtasks.iter().cloned().collect();
    for (number, part) in (1..).zip(&job.parts) {
        let made = of_work(&part.work, part.ranks)?;
        if !has_weights {
            all.extend(made.subtasks.iter().cloned());
        }
        let [inherited, own] = [&first, &made].map(|made| made.domain.as_ref().map(DomainFile::identity));
        let args = entries(number, part, inherited.as_ref(), own.as_ref());
        for subtask in all.iter_mut().skip(next as usize).take(part.ranks as usize) {
            (subtask.cores, subtask.args) = (part.cores, args.clone());
        }
        next += part.ranks;
        first.notes.extend(made.notes);
    }
    if job.options.merges.iter().any(|merge| merge.kind.is_grid()) {
        first.notes.push("the merged grid has the results of the first program only".to_owned());
    }
    // There are as many as ranks, which are within the limit.
    Ok(Made { subtasks: Subtasks::from_list(all).unwrap_or_default(), ranks, better_split: None, ..first })
}

/// The argument entries of a later program: its path, arguments and domain variables. The first program's domain
/// variables are emptied.
fn entries(number: u32, part: &Part, first: Option<&DomainIdentity>, own: Option<&DomainIdentity>) -> Args {
    let inherited = first.into_iter().flat_map(|domain| domain.variables(true));
    let mut variables: BTreeMap<_, _> = inherited.map(|(name, _)| (name, Vec::new())).collect();
    variables.extend(own.into_iter().flat_map(|domain| domain.variables(false)));
    let variables =
        variables.into_iter().map(|(name, value)| [&[VARIABLE_MARK], name.as_bytes(), b"=", &value].concat());
    let words = part.kernel.iter().map(|word| word.as_bytes().to_vec());
    std::iter::once(program_entry(number, part.file.as_os_str().as_bytes()))
        .chain(words)
        .chain(variables)
        .collect()
}
