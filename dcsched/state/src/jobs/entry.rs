//! The one entry that holds a job.

use super::incidents::{JobIncidents, PreemptionHistory};
use super::interruptions::ScriptInterruptions;
use super::live::LiveJob;
use super::moves::MoveHistory;
use super::records::StoredJobRecord;
use super::script_steps::ScriptStepHistory;
use super::stops::{AttemptStopNotes, PreemptorState};
use dc_job::job::{self, ArchivedJobState, JobSpec, SubtaskPhase};
use dc_model::cluster::{Hold, JobKind, ResourceRequest};
use dc_model::job::RunInputs;
use dc_model::{JobEndState, JobUuid, Tick, exit};
use std::collections::BTreeMap;

/// The largest size in bytes of a resumable job's record and state together. A client gets both in one message; a
/// longer record would lose its lists on the way.
const RESUMABLE_BYTES_MAX: usize = 14 << 20;

/// All that the scheduler knows of a job. Apart from `live` it is journalled.
#[derive(Clone, Debug)]
pub struct JobEntry {
    pub uuid: JobUuid,
    pub key: [u8; 16],
    pub uid: u32,
    pub kind: JobKind,
    pub resource_request: Box<ResourceRequest>,
    /// The encoded job record as submitted; without its submitted lists once the job has ended.
    pub record: StoredJobRecord,
    pub incidents: Option<Box<JobIncidents>>,
    /// When the job's first attempt ran, plus the time for which the job was paused.
    pub started_at: Option<Tick>,
    pub end: Option<Box<JobEndInfo>>,
    /// The job's state after replay, until the live job takes it over.
    pub replayed: Option<ReplayedJobState>,
    pub live: LiveJob,
}

impl JobEntry {
    pub fn incidents(&self) -> &JobIncidents {
        static NONE: JobIncidents = JobIncidents {
            paused_until: 0,
            attempt_min: 0,
            has_step_out_of_memory: false,
            tasks_out_of_memory: BTreeMap::new(),
            interruptions: ScriptInterruptions::NONE,
            preemptions: PreemptionHistory::NONE,
            lost_steps: BTreeMap::new(),
            stops: AttemptStopNotes::NONE,
            preemptor: PreemptorState::Unused,
            moves: MoveHistory::NONE,
            steps: ScriptStepHistory::NONE,
        };
        self.incidents.as_deref().unwrap_or(&NONE)
    }

    /// Gives a job that continues with fewer cores its whole time limit again, as a requeued one gets it. The end of a
    /// gap stays where it is.
    pub fn restart_time_limit(&mut self, at: Tick) {
        if self.resource_request.time_limit_ns.is_some() && self.incidents().moves.gap.is_none() {
            self.started_at = self.started_at.map(|_| at);
        }
    }

    /// Holds an unfinished job after a restore from backup, and skips `attempts` attempt numbers, which may have been
    /// used since the backup.
    pub fn on_restored(&mut self, attempts: u32) {
        let used = match &self.replayed {
            Some(ReplayedJobState::Unfinished(open)) => {
                open.1.subtasks.iter().map(|entry| entry.attempt.0).max().unwrap_or(0)
            }
            _ => 0,
        };
        let least = &mut self.incidents.get_or_insert_default().attempt_min;
        *least = used.max(*least).saturating_add(attempts).min(u32::MAX / 2) + 1;
        // Steps belong to their script, which runs on or is stopped with them.
        if self.resource_request.waits.held == Hold::No && self.resource_request.allocation.is_none() {
            self.resource_request.waits.held = Hold::ByUser;
        }
    }
}

/// When and why a job ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobEndInfo {
    pub at: Tick,
    /// The failure as a node reported it; empty where the subtasks' outcomes say enough.
    pub reason: String,
    /// `None` if the state follows from the exit status.
    pub state: Option<JobEndState>,
}

/// A job's state between replay and recovery.
#[derive(Clone, Debug)]
pub enum ReplayedJobState {
    Unfinished(Box<(JobSpec, job::DurableJobState)>),
    /// The job has ended, according to a snapshot.
    Archived(job::ArchivedJobState),
}

impl JobEntry {
    /// Whether the job is of a kind that is always resumable: not a script with an allocation, and not a job that
    /// continues from its own directory.
    pub fn is_resumable_kind(&self) -> bool {
        if self.resource_request.own_allocation.is_some() {
            return false;
        }
        let Ok(inputs) = RunInputs::decode(&self.resource_request.inputs) else { return false };
        inputs.shared_directory.is_empty()
    }

    /// Whether nodes keep the job's directories after its end.
    pub fn keeps_files(&self) -> bool {
        self.resource_request.keep_dirs || self.resource_request.waits.awaits_resume
    }

    /// Whether an ended job has left anything to resume from.
    pub fn is_resumable(&self, past: &ArchivedJobState) -> bool {
        if past.status == exit::OK || self.record.len_bytes() + past.bytes().len() > RESUMABLE_BYTES_MAX {
            return false;
        }
        if self.resource_request.waits.awaits_resume {
            return true;
        }
        if !self.is_resumable_kind() {
            return false;
        }
        let Ok(state) = past.decode() else { return false };
        state
            .subtasks
            .iter()
            .any(|entry| matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging))
    }

    /// Whether the job was preempted since it last started.
    pub fn is_run_preempted(&self) -> bool {
        let Some(started_at) = self.started_at else { return false };
        let preemptions = &self.incidents().preemptions;
        preemptions.count > 0 && started_at <= preemptions.at
    }
}
