//! Hands a job that a local dcrun started over to a cluster, whose scheduler resumes it.

use super::event::Action;
use super::{Durable, Job, JobPhase, Phase};
use dc_model::codec::Writer;
use dc_model::{Attempt, GiveUp, Record, SubtaskId};

impl Job {
    /// Starts an epoch in which nothing runs, and returns the state for [`crate::job::JobSpec::resuming_from`]. `used`
    /// lists attempts that left files but may be missing from the journal; their numbers are skipped.
    #[must_use]
    pub fn hand_over(&mut self, used: &[(SubtaskId, Attempt)], out: &mut Vec<Action>) -> Vec<u8> {
        self.on_begin(out);
        for (subtask, used) in used {
            let entry =
                |job: &Self| job.durable.entries.get(subtask.index()).map(|it| (it.phase, it.attempt));
            while let Some((Phase::Waiting, attempt)) = entry(self)
                && attempt < *used
            {
                let (subtask, attempt) = (*subtask, attempt.next());
                self.commit(Record::Granted { subtask, attempt }, out);
                self.commit(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost }, out);
            }
        }
        self.level_gang(out);
        let mut state = self.durable.clone();
        // Nodes have other numbers in the cluster.
        state.nodes.clear();
        state.entries.iter_mut().chain(&mut state.gang).for_each(|entry| entry.node = 0);
        as_new(state)
    }

    /// Like [`Self::hand_over`], for a job that ended in the cluster where it will resume. Nodes keep their numbers.
    #[must_use]
    pub fn hand_back(mut self) -> Vec<u8> {
        self.on_begin(&mut Vec::new());
        as_new(self.durable)
    }
}

fn as_new(state: Durable) -> Vec<u8> {
    let mut w = Writer::new();
    Durable { phase: JobPhase::New, seq: 0, ..state }.encode(&mut w);
    w.bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{Event, JobSpec, Need};
    use dc_model::{CpuSet, Rank};

    fn records(actions: Vec<Action>) -> Vec<Record> {
        let record = |action| if let Action::Append { record, .. } = action { Some(record) } else { None };
        actions.into_iter().filter_map(record).collect()
    }

    #[test]
    fn a_cluster_goes_on_where_a_killed_run_was() {
        let spec = || JobSpec::plain(vec![Need { cells: 1, cores: 1, mem_bytes: 0 }; 3], 3);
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

        let goes_on = spec().going_on(&state).unwrap();
        let entries = &goes_on.before.as_ref().unwrap().entries;
        let phases: Vec<_> = entries.iter().map(|entry| (entry.phase, entry.attempt.0)).collect();
        assert_eq!(phases, [(Phase::Computed, 1), (Phase::Waiting, 3), (Phase::Waiting, 1)]);
        let mut there = Job::new(goes_on);
        there.step(0, Event::Begin, &mut out);
        let seq = there.durable().seq;
        there.step(0, Event::Durable { seq }, &mut out);
        let after = records(out);
        let granted = |record: &Record| {
            matches!(record, Record::Granted { subtask: SubtaskId(1), attempt: Attempt(4) })
        };
        assert!(after.iter().any(granted), "{after:?}");
        // The records of both runs together form one valid journal.
        before.extend(after);
        let whole = Job::replay(spec(), &before).unwrap();
        assert_eq!(whole.durable().entries, there.durable().entries);
    }
}
