//! A model of a node's prologs and epilogs, by the node's table in docs/design/occupancy-states.md. Times are true
//! times.

use crate::run::{LEASE, MS, SECOND};
use crate::starter::SimStarter;
use dc_model::cluster::occupancy::{
    Occupancy, OccupancyOrder, OccupancyPhase, OccupancyRecord, OccupancyReport, OccupancyState,
};
use dc_model::{JobUuid, Tick};
use dcsched::sim::SimRng;
use std::collections::{BTreeMap, BTreeSet};

/// The reason for which a node is drained after a failed hook.
pub const HOOK_FAILURE: &str = "a hook has failed";
/// How long an epilog waits for a starter without ranks, and for one with ranks.
const IDLE_STARTER_WAIT: Tick = 3 * SECOND;
const BUSY_STARTER_WAIT: Tick = 60 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    BeforeProlog,
    /// dcd learns of the hook's end at this time.
    Prolog(Tick),
    Running,
    Epilog(Tick),
    Done,
}

/// A hook that was started. It runs on without dcd, and leaves its result on disk.
#[derive(Clone, Copy, Debug)]
pub struct HookRun {
    pub ends_at: Tick,
    pub fails: bool,
}

impl HookRun {
    fn random(random: &mut SimRng, now: Tick, may_fail: bool) -> Self {
        let longest = match random.below(10) {
            0 => LEASE * 3 / 2,
            1..4 => 3 * SECOND,
            _ => 50 * MS,
        };
        Self { ends_at: now + random.between(MS, longest), fails: may_fail && random.chance(30) }
    }
}

#[derive(Debug)]
pub struct SimOccupancy {
    pub record: OccupancyRecord,
    pub prolog: Option<HookRun>,
    pub epilog: Option<HookRun>,
    stage: Stage,
    has_failed: bool,
    /// When this dcd learned that the job has left.
    left_at: Tick,
    /// The occupancies whose epilogs must end before this prolog.
    earlier: Vec<u64>,
}

impl SimOccupancy {
    pub fn is_over(&self, now: Tick) -> bool {
        match self.epilog {
            Some(epilog) => epilog.ends_at <= now,
            None => false,
        }
    }

    fn state(&self) -> OccupancyState {
        let phase = match self.stage {
            Stage::Done => OccupancyPhase::Done,
            _ if self.record.end.is_some() => OccupancyPhase::Epilog,
            Stage::BeforeProlog | Stage::Prolog(_) => OccupancyPhase::Prolog,
            Stage::Running | Stage::Epilog(_) => OccupancyPhase::Running,
        };
        let failure = if self.has_failed { HOOK_FAILURE.to_owned() } else { String::new() };
        OccupancyState { phase, failure }
    }
}

/// What has happened in a turn of dcd.
#[derive(Debug)]
pub enum HookEvent {
    PrologStarted(Occupancy, HookRun),
    EpilogStarted(Occupancy, HookRun),
    Report(OccupancyReport),
}

#[derive(Default, Debug)]
pub struct NodeHooks {
    all: BTreeMap<u64, SimOccupancy>,
    /// The jobs whose starters dcd is closing.
    closing: BTreeSet<JobUuid>,
}

impl NodeHooks {
    pub fn occupancies(&self) -> impl Iterator<Item = &SimOccupancy> {
        self.all.values()
    }

    pub fn get(&self, number: u64) -> Option<&SimOccupancy> {
        self.all.get(&number)
    }

    pub fn list(&self) -> OccupancyReport {
        let mut listed = Vec::new();
        for entry in self.all.values() {
            listed.push((entry.record.occupancy.clone(), entry.state()));
        }
        OccupancyReport::List(listed)
    }

    pub fn on_closing(&mut self, job: JobUuid) {
        self.closing.insert(job);
    }

    pub fn on_closed(&mut self, job: JobUuid) {
        self.closing.remove(&job);
    }

    pub fn on_order(&mut self, order: OccupancyOrder, now: Tick) {
        match order {
            OccupancyOrder::Begin(record) => self.begin(*record),
            OccupancyOrder::End { number, status } => {
                if let Some(entry) = self.all.get_mut(&number)
                    && entry.record.end.is_none()
                {
                    entry.record.end = Some(status);
                    entry.left_at = now;
                }
            }
            OccupancyOrder::Forget { number } => _ = self.all.remove(&number),
        }
    }

    fn begin(&mut self, record: OccupancyRecord) {
        let number = record.occupancy.number;
        if let Some(known) = self.all.get_mut(&number) {
            known.record.occupancy = record.occupancy;
            return;
        }
        let earlier = self.earlier_epilogs(&record.occupancy);
        let entry = SimOccupancy {
            record,
            prolog: None,
            epilog: None,
            stage: Stage::BeforeProlog,
            has_failed: false,
            left_at: 0,
            earlier,
        };
        self.all.insert(number, entry);
    }

    fn earlier_epilogs(&self, new: &Occupancy) -> Vec<u64> {
        let mut numbers = Vec::new();
        for entry in self.all.values() {
            let old = &entry.record.occupancy;
            let is_related = old.uuid == new.uuid && old.task == new.task || old.cpus.intersects(&new.cpus);
            if entry.record.end.is_some() && is_related {
                numbers.push(old.number);
            }
        }
        numbers
    }

    /// A new dcd takes each occupancy through all stages again.
    pub fn on_dcd_started(&mut self, now: Tick) {
        self.closing.clear();
        let numbers: Vec<u64> = self.all.keys().copied().collect();
        for number in numbers {
            let mut earlier = self.earlier_epilogs(&self.all[&number].record.occupancy);
            earlier.retain(|other| *other < number);
            let Some(entry) = self.all.get_mut(&number) else { continue };
            entry.stage = Stage::BeforeProlog;
            entry.has_failed = false;
            entry.left_at = now;
            entry.earlier = earlier;
        }
    }

    /// Hooks that are cut short leave no result.
    pub fn on_power_off(&mut self, now: Tick) {
        for entry in self.all.values_mut() {
            entry.prolog.take_if(|run| run.ends_at > now);
            entry.epilog.take_if(|run| run.ends_at > now);
        }
    }

    pub fn next_deadline(&self, starters: &BTreeMap<JobUuid, SimStarter>) -> Option<Tick> {
        self.all.values().filter_map(|entry| self.next_stage_due(entry, starters)).min()
    }

    fn next_stage_due(&self, entry: &SimOccupancy, starters: &BTreeMap<JobUuid, SimStarter>) -> Option<Tick> {
        match entry.stage {
            Stage::BeforeProlog if self.may_run_prolog(entry, starters) => Some(0),
            Stage::Prolog(due) | Stage::Epilog(due) => Some(due),
            Stage::Running if entry.record.end.is_some() => Some(self.epilog_due(entry, starters)),
            Stage::BeforeProlog | Stage::Running | Stage::Done => None,
        }
    }

    fn may_run_prolog(&self, entry: &SimOccupancy, starters: &BTreeMap<JobUuid, SimStarter>) -> bool {
        let job = entry.record.occupancy.uuid;
        if entry.record.end.is_none() && self.closing.contains(&job) && starters.contains_key(&job) {
            return false;
        }
        let mut earlier = entry.earlier.iter().filter_map(|number| self.all.get(number));
        earlier.all(|other| other.stage == Stage::Done)
    }

    fn epilog_due(&self, entry: &SimOccupancy, starters: &BTreeMap<JobUuid, SimStarter>) -> Tick {
        let own = entry.record.occupancy.uuid;
        let stays =
            self.all.values().any(|other| other.record.occupancy.uuid == own && other.record.end.is_none());
        let mut due = 0;
        for (job, starter) in starters {
            if self.closing.contains(job) || *job == own && !stays {
                let wait = if starter.processes.is_empty() { IDLE_STARTER_WAIT } else { BUSY_STARTER_WAIT };
                due = due.max(entry.left_at + wait);
            }
        }
        due
    }

    /// Takes each occupancy that is due to its next stage.
    pub fn advance(
        &mut self,
        now: Tick,
        starters: &BTreeMap<JobUuid, SimStarter>,
        random: &mut SimRng,
        may_fail: bool,
    ) -> Vec<HookEvent> {
        let mut events = Vec::new();
        let numbers: Vec<u64> = self.all.keys().copied().collect();
        for number in numbers {
            let due = self.next_stage_due(&self.all[&number], starters).unwrap_or(Tick::MAX);
            if due <= now
                && let Some(entry) = self.all.get_mut(&number)
            {
                events.extend(enter_next_stage(entry, now, random, may_fail));
            }
        }
        events
    }
}

fn enter_next_stage(
    entry: &mut SimOccupancy,
    now: Tick,
    random: &mut SimRng,
    may_fail: bool,
) -> Option<HookEvent> {
    let occupancy = entry.record.occupancy.clone();
    // dcd reads the result of a hook that has ended on another thread.
    let result_read_at = now + random.below(5 * MS);
    let mut event = None;
    match entry.stage {
        Stage::BeforeProlog => {
            if entry.prolog.is_none() && entry.record.needs_prolog && entry.record.end.is_none() {
                let run = HookRun::random(random, now, may_fail);
                entry.prolog = Some(run);
                event = Some(HookEvent::PrologStarted(occupancy, run));
            }
            entry.stage = match entry.prolog {
                Some(run) => Stage::Prolog(run.ends_at.max(result_read_at)),
                None => Stage::Prolog(result_read_at),
            };
        }
        Stage::Prolog(_) => {
            entry.stage = Stage::Running;
            entry.has_failed |= matches!(entry.prolog, Some(HookRun { fails: true, .. }));
            let state = OccupancyState { phase: OccupancyPhase::Running, ..entry.state() };
            event = Some(HookEvent::Report(OccupancyReport::Changed { number: occupancy.number, state }));
        }
        Stage::Running => {
            let run = match entry.epilog {
                Some(run) => run,
                None => {
                    let run = HookRun::random(random, now, may_fail);
                    event = Some(HookEvent::EpilogStarted(occupancy, run));
                    run
                }
            };
            entry.epilog = Some(run);
            entry.stage = Stage::Epilog(run.ends_at.max(result_read_at));
        }
        Stage::Epilog(_) => {
            entry.stage = Stage::Done;
            entry.has_failed |= matches!(entry.epilog, Some(HookRun { fails: true, .. }));
            let state = entry.state();
            event = Some(HookEvent::Report(OccupancyReport::Changed { number: occupancy.number, state }));
        }
        Stage::Done => {}
    }
    event
}
