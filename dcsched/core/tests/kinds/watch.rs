//! Says in the words of the table what has become of a job, by its processes on the nodes and its end in the journal.

use crate::kind::{Submitted, Target};
use crate::node::Process;
use crate::site::Site;
use dc_model::cluster::ClusterRecord;
use dc_model::{Attempt, JobEndState, Record, SubtaskId};
use std::collections::BTreeMap;

pub const WAITS: &str = "waits";
pub const STARTS: &str = "starts";
pub const RUNS_ON: &str = "runs on";

/// A job with its sibling or script, and what ran of them when the watch began.
pub struct Watch {
    own: Watched,
    /// The sibling or the script, with its name in a cell.
    other: Option<(&'static str, Watched)>,
}

struct Watched {
    target: Target,
    running_before: BTreeMap<SubtaskId, Attempt>,
}

impl Watch {
    pub fn begin(site: &Site, job: &Submitted) -> Self {
        let other = match (&job.sibling, &job.script) {
            (Some(sibling), _) => Some(("sibling", Watched::new(site, sibling))),
            (None, Some(script)) => Some(("script", Watched::new(site, script))),
            (None, None) => None,
        };
        Self { own: Watched::new(site, &job.target), other }
    }

    /// What has become of the job, and of its sibling or script unless that runs undisturbed.
    pub fn fate(&self, site: &Site) -> String {
        let own = self.own.fate(site);
        let Some((name, other)) = &self.other else { return own };
        match other.fate(site).as_str() {
            RUNS_ON | STARTS => own,
            fate if fate == own => format!("{own}; {name} too"),
            fate => format!("{own}; {name} {fate}"),
        }
    }
}

impl Watched {
    fn new(site: &Site, target: &Target) -> Self {
        let mut running_before = BTreeMap::new();
        for process in site.processes_of(target) {
            if process.is_running {
                running_before.insert(process.subtask, process.attempt);
            }
        }
        Self { target: target.clone(), running_before }
    }

    fn fate(&self, site: &Site) -> String {
        let processes = site.processes_of(&self.target);
        if let Some(state) = end_state(site.scheduler().journal(), &self.target) {
            assert!(processes.iter().all(|process| !process.is_running), "a process outlives its job");
            return format!("ends as {}", state.as_str());
        }
        let mut fates = Vec::new();
        for subtask in &self.target.subtasks {
            fates.push(self.fate_of_subtask(*subtask, &processes));
        }
        fates.dedup();
        match fates[..] {
            [fate] => fate.to_owned(),
            [fate, RUNS_ON] | [RUNS_ON, fate] => format!("one rank {fate}"),
            _ => format!("one rank {}", fates.join(", one ")),
        }
    }

    fn fate_of_subtask(&self, subtask: SubtaskId, processes: &[&Process]) -> &'static str {
        let attempt_before = self.running_before.get(&subtask).copied();
        let mut running = None;
        let mut has_saved = false;
        for process in processes {
            if process.subtask != subtask {
                continue;
            }
            if process.is_running {
                assert!(running.replace(process).is_none(), "a subtask runs twice");
            }
            if Some(process.attempt) == attempt_before {
                has_saved = process.has_saved_on_request;
            }
        }
        let Some(running) = running else { return WAITS };
        match attempt_before {
            _ if running.is_suspended => "is paused",
            None => STARTS,
            Some(attempt) if attempt == running.attempt => RUNS_ON,
            Some(_) if has_saved => "saves and runs again",
            Some(_) => "runs again",
        }
    }
}

/// The state in which a job or a task has ended, if it has.
fn end_state(journal: &[ClusterRecord], target: &Target) -> Option<JobEndState> {
    let is_own_task = |subtask: &SubtaskId| target.task.is_some() && target.subtasks.contains(subtask);
    let mut recorded = None;
    let mut state = None;
    for record in journal {
        match record {
            ClusterRecord::JobOver { job, state, .. } if *job == target.job => recorded = *state,
            ClusterRecord::Job { job, record } if *job == target.job => match record {
                Record::Done { subtask, .. } if is_own_task(subtask) => state = Some(JobEndState::Completed),
                Record::AttemptFailed { subtask, outcome, retry: false, .. } if is_own_task(subtask) => {
                    state = Some(JobEndState::from_outcome(*outcome, true));
                }
                Record::Ended { status } => {
                    state = state.or(recorded).or(Some(JobEndState::from_exit_status(*status)));
                }
                Record::Requeued { subtask } if target.subtasks.contains(subtask) => state = None,
                _ => {}
            },
            _ => {}
        }
    }
    state
}
