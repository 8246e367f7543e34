//! A node: its daemon, starters and ranks. A starter's knowledge survives the daemon; nothing survives a
//! reboot.

use super::link::Link;
use dc_model::cluster::node::Held;
use dc_model::wire::FromStarter;
use dc_model::{Attempt, CpuSet, JobUuid, Rank, SubtaskId, Tick, Topology};
use std::collections::{BTreeMap, VecDeque};

/// A rank's process, or a launch that waits for another attempt's end.
#[derive(Clone, Debug)]
pub struct Process {
    pub attempt: Attempt,
    pub rank: Rank,
    pub cpus: CpuSet,
    pub cells: u64,
    /// The attempt whose end it waits for.
    pub behind: Option<(SubtaskId, Attempt)>,
    /// It is being killed; its end is reported as caused by dc.
    pub is_stopped: bool,
    /// Its number among all processes of the world.
    pub number: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Starter {
    /// Its number among the job's starters on this node.
    pub number: u64,
    pub processes: BTreeMap<SubtaskId, Process>,
    /// The newest attempt it was told of.
    pub newest: BTreeMap<SubtaskId, Attempt>,
    pub reports: VecDeque<(u64, FromStarter)>,
    pub told: u64,
    pub lease_until: Tick,
}

impl Starter {
    /// What it reports of itself at a registration.
    pub fn held(&self) -> Vec<Held> {
        let of = |(subtask, process): (&SubtaskId, &Process)| Held {
            devices: Vec::new(),
            subtask: *subtask,
            attempt: process.attempt,
            rank: process.rank,
            cpus: process.cpus.clone(),
            ended: false,
            from: None,
        };
        let mut held: Vec<Held> = self.processes.iter().map(of).collect();
        for (_, report) in &self.reports {
            if let FromStarter::Ended { subtask, attempt, .. } = report {
                let (subtask, attempt) = (*subtask, *attempt);
                held.push(Held {
                    devices: Vec::new(),
                    subtask,
                    attempt,
                    rank: Rank(0),
                    cpus: CpuSet::new(),
                    ended: true,
                    from: None,
                });
            }
        }
        held
    }
}

#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    /// The name it registers with: a twin uses another node's.
    pub called: String,
    /// The ID of its state directory, which a power loss destroys.
    pub home: u64,
    pub topology: Topology,
    /// How fast its clock is, in millionths; negative if it is slow.
    pub drift_ppm: i64,
    /// Duration of its attempts, in thousandths of a normal node's.
    pub slowness_permille: u64,
    pub boot: u8,
    /// When it booted, in true time.
    pub booted: Tick,
    pub start: u64,
    pub has_dcd: bool,
    pub has_power: bool,
    /// Nothing on it runs.
    pub is_paused: bool,
    /// Events that came while it was paused, handled when it resumes.
    pub missed: Vec<super::run::What>,
    pub starters: BTreeMap<JobUuid, Starter>,
    pub starters_ever: u64,
    /// Its connection, from its side.
    pub link: Option<Link>,
    /// It was welcomed on this connection.
    pub is_welcome: bool,
    pub heartbeats: u64,
    pub sent: BTreeMap<u64, Tick>,
    /// The end of its lease, by its clock.
    pub lease_until: Tick,
    /// When it registered, by its clock.
    pub registered: Tick,
    /// When the last answer came, in true time.
    pub heard: Tick,
    /// Until when it is unreachable, in true time: to the scheduler, and from it.
    pub cut_until: (Tick, Tick),
    pub links: u64,
}

impl Node {
    pub fn clock(&self, now: Tick) -> Tick {
        let more = i128::from(now) * i128::from(self.drift_ppm) / 1_000_000;
        u64::try_from(i128::from(now) + more).unwrap_or(0)
    }

    /// The true time until its clock shows `clock`.
    pub fn until(&self, now: Tick, clock: Tick) -> Tick {
        let left = i128::from(clock) - i128::from(self.clock(now));
        let scaled = left.max(0) * 1_000_000 / i128::from(1_000_000 + self.drift_ppm);
        u64::try_from(scaled).unwrap_or(u64::MAX) + 1
    }
}
