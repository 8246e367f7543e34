//! This node's occupancies, in memory and on its disk.

use super::files::OccupancyFiles;
use dc_model::cluster::occupancy::{
    JobWaitStatus, Occupancy, OccupancyPhase, OccupancyRecord, OccupancyState,
};
use std::collections::BTreeMap;
use std::path::Path;
use tracing::warn;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OccupancyStage {
    BeforeProlog,
    Prolog,
    Running,
    Epilog,
    Done,
}

#[derive(Debug)]
pub(super) struct NodeOccupancy {
    pub record: OccupancyRecord,
    pub stage: OccupancyStage,
    /// Why the last hook that has failed did so; empty if none has.
    pub failure: String,
    /// When this dcd learned that the job has left.
    pub ended_ns: Option<u64>,
    /// The occupancies whose epilogs must end before this prolog.
    pub earlier_epilogs: Vec<u64>,
}

impl NodeOccupancy {
    fn new(record: OccupancyRecord, now: u64) -> Self {
        Self {
            stage: OccupancyStage::BeforeProlog,
            failure: String::new(),
            ended_ns: record.end.map(|_| now),
            earlier_epilogs: Vec::new(),
            record,
        }
    }

    pub fn state(&self) -> OccupancyState {
        let phase = match self.stage {
            OccupancyStage::Done => OccupancyPhase::Done,
            _ if self.record.end.is_some() => OccupancyPhase::Epilog,
            OccupancyStage::BeforeProlog | OccupancyStage::Prolog => OccupancyPhase::Prolog,
            OccupancyStage::Running | OccupancyStage::Epilog => OccupancyPhase::Running,
        };
        OccupancyState { phase, failure: self.failure.clone() }
    }
}

#[derive(Debug)]
pub struct NodeOccupancies {
    entries: BTreeMap<u64, NodeOccupancy>,
    pub(super) files: OccupancyFiles,
    /// The connected scheduler was sent the list.
    pub(super) is_listed: bool,
}

impl NodeOccupancies {
    /// Reads those of earlier dcds. Each goes through its stages again, and the results of its hooks are on disk.
    pub fn load(state_dir: &Path, now: u64) -> Self {
        let files = OccupancyFiles::new(state_dir);
        let entries = files.load().into_iter().map(|it| (it.occupancy.number, NodeOccupancy::new(it, now)));
        let mut all = Self { entries: entries.collect(), files, is_listed: false };
        let older = |it: &NodeOccupancy| {
            let own = &it.record.occupancy;
            let mut numbers = all.earlier_epilogs(own, false);
            numbers.retain(|number| *number < own.number);
            numbers
        };
        let earlier: Vec<_> = all.all().map(older).collect();
        all.entries.values_mut().zip(earlier).for_each(|(it, numbers)| it.earlier_epilogs = numbers);
        all
    }

    /// The jobs and tasks that have a part of this node, whether or not anything of theirs runs here.
    pub fn current(&self) -> impl Iterator<Item = &Occupancy> {
        self.all().filter(|it| it.record.end.is_none()).map(|it| &it.record.occupancy)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &NodeOccupancy> {
        self.entries.values()
    }

    /// Those that wait for something else than a hook or the scheduler.
    pub(super) fn waiting(&self) -> Vec<u64> {
        let waits = |it: &&NodeOccupancy| it.stage == OccupancyStage::BeforeProlog || it.record.end.is_some();
        self.all().filter(waits).map(|it| it.record.occupancy.number).collect()
    }

    pub(super) fn get(&self, number: u64) -> Option<&NodeOccupancy> {
        self.entries.get(&number)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut NodeOccupancy> {
        self.entries.get_mut(&number)
    }

    /// The occupancies whose epilogs a prolog waits for. With `has_several_users` that includes those of the same
    /// user: having found no other job of the user here, these may kill all that the user runs.
    fn earlier_epilogs(&self, new: &Occupancy, has_several_users: bool) -> Vec<u64> {
        let is_earlier = |old: &&Occupancy| {
            (old.uuid, old.task) == (new.uuid, new.task)
                || !old.cpus.intersection(&new.cpus).is_empty()
                || has_several_users && old.uid == new.uid
        };
        let ended = self.all().filter(|it| it.record.end.is_some()).map(|it| &it.record.occupancy);
        ended.filter(is_earlier).map(|it| it.number).collect()
    }

    pub(super) fn begin(&mut self, record: OccupancyRecord, has_several_users: bool) {
        let (new, number) = (&record.occupancy, record.occupancy.number);
        if let Some(known) = self.entries.get_mut(&number) {
            (known.record.occupancy, known.record.variables) = (record.occupancy, record.variables);
            return self.save(number);
        }
        let earlier_epilogs = self.earlier_epilogs(new, has_several_users);
        let failure = match self.files.save(&record) {
            Ok(()) => String::new(),
            Err(error) => self.files.drain_reason(&error, new.job),
        };
        self.entries
            .insert(number, NodeOccupancy { earlier_epilogs, failure, ..NodeOccupancy::new(record, 0) });
    }

    pub(super) fn end(&mut self, number: u64, status: JobWaitStatus, now: u64) {
        if let Some(entry) = self.entries.get_mut(&number).filter(|it| it.record.end.is_none()) {
            (entry.record.end, entry.ended_ns) = (Some(status), Some(now));
            self.save(number);
        }
    }

    pub(super) fn forget(&mut self, number: u64) {
        self.entries.remove(&number);
        self.files.remove(number);
    }

    /// A failure is not fatal: the scheduler repeats what the file lacks.
    fn save(&self, number: u64) {
        if let Some(Err(error)) = self.get(number).map(|entry| self.files.save(&entry.record)) {
            warn!("{error}");
        }
    }
}
