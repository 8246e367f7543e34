//! Hands a job that a local dcrun started over to a cluster, whose scheduler resumes it.

use crate::job::event::JobAction;
use crate::job::{DurableJobState, Job, JobPhase, SubtaskPhase};
use dc_model::codec::ByteWriter;
use dc_model::{Attempt, GiveUp, Record, SubtaskId};

impl Job {
    /// Prepares a local job for resuming in a cluster: starts an epoch in which nothing runs, and returns the state for
    /// [`crate::job::JobSpec::resuming_from`]. `used` lists attempts that left files but may be missing from the
    /// journal; their numbers are skipped.
    #[must_use]
    pub fn hand_over(&mut self, used: &[(SubtaskId, Attempt)], out: &mut Vec<JobAction>) -> Vec<u8> {
        self.on_begin(out);
        for (subtask, used) in used {
            let entry =
                |job: &Self| job.durable.subtasks.get(subtask.index()).map(|it| (it.phase, it.attempt));
            while let Some((SubtaskPhase::Waiting, attempt)) = entry(self)
                && attempt < *used
            {
                let (subtask, attempt) = (*subtask, attempt.next());
                self.commit_record(Record::Granted { subtask, attempt }, out);
                self.commit_record(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost }, out);
            }
        }
        self.align_gang_attempts(out);
        let mut state = self.durable.clone();
        // Nodes have other numbers in the cluster.
        state.nodes.clear();
        state.subtasks.iter_mut().chain(&mut state.gang).for_each(|entry| entry.node = 0);
        encode_as_new_job(state)
    }

    /// Like [`Self::hand_over`], for a job that ended in the cluster where it will resume. Nodes keep their numbers.
    #[must_use]
    pub fn into_resume_state(mut self) -> Vec<u8> {
        self.on_begin(&mut Vec::new());
        encode_as_new_job(self.durable)
    }
}

fn encode_as_new_job(state: DurableJobState) -> Vec<u8> {
    let mut w = ByteWriter::new();
    DurableJobState { phase: JobPhase::New, seq: 0, ..state }.encode(&mut w);
    w.bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobEvent, JobSpec, SubtaskNeed};
    use dc_model::{CpuSet, Rank};

    fn records(actions: Vec<JobAction>) -> Vec<Record> {
        let record = |action| if let JobAction::Append { record, .. } = action { Some(record) } else { None };
        actions.into_iter().filter_map(record).collect()
    }

    #[test]
    fn cluster_resumes_job_of_killed_local_run() {
        let spec = || JobSpec::with_defaults(vec![SubtaskNeed { cells: 1, cores: 1, mem_bytes: 0 }; 3], 3);
        let (subtask, attempt) = (SubtaskId(0), Attempt(1));
        let launched =
            |subtask| Record::Launched { subtask, attempt, rank: Rank(0), cpus: CpuSet::new(), node: 0 };
        let mut before = vec![Record::Epoch { epoch: 1 }];
        before.extend((0..3).map(|id| Record::Granted { subtask: SubtaskId(id), attempt }));
        before.extend([launched(subtask), launched(SubtaskId(1))]);
        before.push(Record::Done { subtask, attempt, result: None });
        let mut job = Job::replay(spec(), &before).unwrap();
        let mut out = Vec::new();
        let state = job.hand_over(&[(SubtaskId(1), Attempt(3)), (subtask, Attempt(1))], &mut out);
        before.extend(records(std::mem::take(&mut out)));

        let resumed = spec().resuming_from(&state).unwrap();
        let entries = &resumed.resume_state.as_ref().unwrap().subtasks;
        let phases: Vec<_> = entries.iter().map(|entry| (entry.phase, entry.attempt.0)).collect();
        assert_eq!(
            phases,
            [(SubtaskPhase::Computed, 1), (SubtaskPhase::Waiting, 3), (SubtaskPhase::Waiting, 1)]
        );
        let mut there = Job::new(resumed);
        there.step(0, JobEvent::Begin, &mut out);
        let seq = there.durable().seq;
        there.step(0, JobEvent::Durable { seq }, &mut out);
        let after = records(out);
        let granted = |record: &Record| {
            matches!(record, Record::Granted { subtask: SubtaskId(1), attempt: Attempt(4) })
        };
        assert!(after.iter().any(granted), "{after:?}");
        // The records of both runs together form one valid journal.
        before.extend(after);
        let whole = Job::replay(spec(), &before).unwrap();
        assert_eq!(whole.durable().subtasks, there.durable().subtasks);
    }
}
