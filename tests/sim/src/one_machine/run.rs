//! One simulated job, from its first dcrun to its end, through every crash on the way.

use super::check::{JobInvariantChecker, JobInvariantViolation, SimRankResources};
use super::disk::JobSimJournal;
use super::faults::{InjectedJobBug, JobFaultRates};
use super::random_job::{maybe_move_to_other_machine, random_cost_model, random_spec};
use super::ranks::SimRanks;
use crate::queue::VirtualTimeQueue;
use dc_job::job::{GangMember, Job, JobAction, JobEvent, JobSpec, SubtaskNeed};
use dc_model::{Attempt, Outcome, Restart, RestartCauseSet, StopReason, SubtaskId, exit};
use dcsched::sim::SimRng;
use std::path::Path;

/// A run counts as stuck after this many events.
const EVENTS_MAX: u64 = 200_000;
/// The most dcrun crashes injected, so that every run ends.
const DCRUN_CRASHES_MAX: u32 = 12;

/// The result of one simulated job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobSimReport {
    pub violation: Option<JobInvariantViolation>,
    /// The last dcrun's exit status.
    pub status: Option<u8>,
    pub events: u64,
    pub dcrun_crashes: u32,
    pub starter_crashes: u32,
    /// Ranks that failed by themselves.
    pub rank_failures: u32,
    pub failed_merge: bool,
    /// Digest of all events, to compare two runs of one seed.
    pub digest: u64,
}

/// A scheduled event. Each belongs to one dcrun process, and rank events to one starter process; events of a dead
/// process are dropped.
#[derive(Clone, Debug)]
enum ScheduledSimEvent {
    SyncEnds { dcrun_generation: u32, upto: usize },
    ReachesCore { dcrun_generation: u32, event: JobEvent },
    MergeEnds { dcrun_generation: u32, status: u8 },
    RankEnds { starter: u32, subtask: SubtaskId, attempt: Attempt },
    Launches { starter: u32, launch: SimLaunch },
    LaunchesGang { starter: u32, attempt: Attempt, members: Vec<GangMember>, before: Option<Restart> },
    Stops { starter: u32, subtask: SubtaskId, attempt: Attempt },
    NewRun,
}

/// A launch on its way to the starter.
#[derive(Clone, Debug)]
struct SimLaunch {
    subtask: SubtaskId,
    attempt: Attempt,
    resources: SimRankResources,
    before: Option<Restart>,
    after: Option<(SubtaskId, Attempt)>,
}

/// The simulated delay of a message to the starter. It is constant, so that messages keep their order.
const STARTER_MESSAGE_DELAY_NS: u64 = 250;

struct JobSimulation {
    random: SimRng,
    faults: JobFaultRates,
    injected_bug: InjectedJobBug,
    spec: JobSpec,
    job: Job,
    queue: VirtualTimeQueue<ScheduledSimEvent>,
    world: SimRanks,
    /// Launches that wait in the starter for another attempt's end.
    held: Vec<SimLaunch>,
    checker: JobInvariantChecker,
    journal: JobSimJournal,
    syncing: bool,
    sync_wanted: bool,
    dcrun_generation: u32,
    starter: u32,
    is_starter_alive: bool,
    is_dcrun_down: bool,
    status: Option<u8>,
    report: JobSimReport,
}

/// Runs one seed to its end. If `directory` is given, which must be empty, a real journal is also kept there and torn
/// at every crash.
#[must_use]
pub fn simulate_job(
    seed: u64,
    faults: JobFaultRates,
    injected_bug: InjectedJobBug,
    directory: Option<&Path>,
) -> JobSimReport {
    let mut random = SimRng::new(seed);
    let spec = random_spec(&mut random);
    let job =
        Job::new(spec_seen_by_core(&spec, injected_bug)).with_cost_model(random_cost_model(&mut random));
    let report = JobSimReport {
        violation: None,
        status: None,
        events: 0,
        dcrun_crashes: 0,
        starter_crashes: 0,
        rank_failures: 0,
        failed_merge: false,
        digest: 0,
    };
    let journal = match JobSimJournal::new(directory) {
        Ok(journal) => journal,
        Err(error) => {
            let violation = Some(JobInvariantViolation::NoReplay(error.to_string()));
            return JobSimReport { violation, ..report };
        }
    };
    let mut checker = JobInvariantChecker::default();
    if spec.is_gang() {
        checker.gang = Some(spec.needs.iter().filter(|need| need.cells > 0).count());
    }
    let mut sim = JobSimulation {
        random,
        faults,
        injected_bug,
        spec,
        job,
        queue: VirtualTimeQueue::default(),
        world: SimRanks::default(),
        held: Vec::new(),
        checker,
        journal,
        syncing: false,
        sync_wanted: false,
        dcrun_generation: 0,
        starter: 0,
        is_starter_alive: true,
        is_dcrun_down: false,
        status: None,
        report,
    };
    sim.start_run();
    while sim.status.is_none() && sim.checker.violation.is_none() {
        sim.report.events += 1;
        match sim.queue.pop() {
            Some(planned) if sim.report.events < EVENTS_MAX => sim.handle_event(planned),
            _ => sim.checker.on_stuck(),
        }
        sim.maybe_inject_fault();
    }
    sim.report.status = sim.status;
    sim.report.violation = sim.checker.violation.take();
    sim.report
}

/// The job's spec as the core sees it, falsified if that is the injected bug.
fn spec_seen_by_core(spec: &JobSpec, injected_bug: InjectedJobBug) -> JobSpec {
    let mut reported = spec.clone();
    match injected_bug {
        InjectedJobBug::MemoryTwice => {
            reported.topology.numa.iter_mut().for_each(|numa| numa.memory_bytes *= 2);
            reported.memory_max_bytes = reported.memory_max_bytes.map(|bytes| bytes * 2);
        }
        InjectedJobBug::MoreRestarts => reported.options.failure.restarts += 2,
        InjectedJobBug::AnyFailure => {
            reported.options.failure.restart_on =
                RestartCauseSet::parse("signal,node,progress,exit").unwrap_or_default();
        }
        _ => {}
    }
    reported
}

impl JobSimulation {
    /// Starts a simulated run of dcrun: sends the core its first events.
    fn start_run(&mut self) {
        self.checker.on_run_started();
        self.step(JobEvent::Begin);
        let cores = self.spec.topology.cores.len() as u32;
        let predicted_ns = self.random.chance(500).then(|| self.random.next_u64());
        self.step(JobEvent::HostInfo { host: "node".to_owned(), cores, usable: cores, predicted_ns });
    }

    /// The subtasks that are to be computed.
    fn needed_subtasks(&self) -> impl Iterator<Item = SubtaskId> {
        let needs = (0..).map(SubtaskId).zip(&self.spec.needs);
        needs.filter(|(_, need)| need.cells > 0).map(|(id, _)| id)
    }

    /// Passes an event to the core, and carries out its actions.
    fn step(&mut self, event: JobEvent) {
        if self.is_dcrun_down {
            return;
        }
        let mut actions = Vec::new();
        self.job.step(self.queue.now, event, &mut actions);
        for action in actions {
            self.perform_action(action);
        }
        if self.random.chance(20) {
            self.compare_replay();
        }
        // The journal may also group syncs by itself.
        let waits = self.journal.durable_record_count() < self.journal.log().len();
        if !self.syncing && waits && (self.sync_wanted || self.random.chance(200)) {
            self.start_sync();
        }
    }

    fn perform_action(&mut self, action: JobAction) {
        self.add_to_digest(&action);
        let (dcrun_generation, starter) = (self.dcrun_generation, self.starter);
        match action {
            JobAction::Append { record, .. } => {
                self.checker.on_decision(&record, &self.spec);
                self.journal.append(record);
            }
            JobAction::Sync => self.sync_wanted = true,
            JobAction::Launch { subtask, attempt, rank, placement, before, after } => {
                let mut resources = SimRankResources::from_placement(&placement, rank, &self.spec.topology);
                if self.injected_bug == InjectedJobBug::WrongCore && self.random.chance(100) {
                    resources.units = vec![0];
                }
                let launch = SimLaunch { subtask, attempt, resources, before, after };
                self.queue.schedule_after(
                    STARTER_MESSAGE_DELAY_NS,
                    ScheduledSimEvent::Launches { starter, launch },
                );
            }
            JobAction::LaunchGang { attempt, members, before, .. } => {
                let planned = ScheduledSimEvent::LaunchesGang { starter, attempt, members, before };
                self.queue.schedule_after(STARTER_MESSAGE_DELAY_NS, planned);
            }
            JobAction::Stop { subtask, attempt, .. } => {
                self.queue.schedule_after(
                    STARTER_MESSAGE_DELAY_NS,
                    ScheduledSimEvent::Stops { starter, subtask, attempt },
                );
            }
            JobAction::Interrupted { .. } | JobAction::TasksLost { .. } => {}
            JobAction::StartStarter => self.new_starter(),
            JobAction::CoresReleased { .. }
            | JobAction::DismissWorker { .. }
            | JobAction::RequestCheckpoint { .. } => self.checker.on_stuck(),
            JobAction::Merge => {
                let needed: Vec<SubtaskId> = self.needed_subtasks().collect();
                self.checker.on_merge(needed.into_iter());
                let status =
                    if self.random.chance(900) { exit::OK } else { self.random.between(1, 255) as u8 };
                let delay = self.random.between(1, 3_000_000);
                self.queue.schedule_after(delay, ScheduledSimEvent::MergeEnds { dcrun_generation, status });
            }
            JobAction::Finish { status } => self.on_finish(status),
        }
    }

    fn start_sync(&mut self) {
        (self.syncing, self.sync_wanted) = (true, false);
        let (dcrun_generation, upto) = (self.dcrun_generation, self.journal.log().len());
        let delay = self.random.between(100, 20_000);
        if self.injected_bug == InjectedJobBug::EarlyAcknowledgement {
            self.queue.schedule_after(
                1,
                ScheduledSimEvent::ReachesCore {
                    dcrun_generation,
                    event: JobEvent::Durable { seq: upto as u64 },
                },
            );
        }
        self.queue.schedule_after(delay, ScheduledSimEvent::SyncEnds { dcrun_generation, upto });
    }

    fn handle_event(&mut self, planned: ScheduledSimEvent) {
        match planned {
            ScheduledSimEvent::SyncEnds { dcrun_generation, upto }
                if dcrun_generation == self.dcrun_generation =>
            {
                match self.journal.on_synced(upto) {
                    Ok(records) => self.checker.on_durable(records),
                    Err(error) => self.checker.on_replayed("", Err(error.to_string())),
                }
                self.syncing = false;
                self.step(JobEvent::Durable { seq: upto as u64 });
            }
            ScheduledSimEvent::ReachesCore { dcrun_generation, event }
                if dcrun_generation == self.dcrun_generation =>
            {
                self.step(event)
            }
            ScheduledSimEvent::MergeEnds { dcrun_generation, status } => {
                if dcrun_generation == self.dcrun_generation {
                    self.report.failed_merge |= status != exit::OK;
                    self.checker.on_merge_ended(status == exit::OK);
                }
                if dcrun_generation == self.dcrun_generation
                    || self.injected_bug == InjectedJobBug::StaleMerge
                {
                    self.step(JobEvent::MergeEnded { status });
                }
            }
            ScheduledSimEvent::Launches { starter, launch } if self.is_current_starter_alive(starter) => {
                self.on_launch(launch)
            }
            ScheduledSimEvent::LaunchesGang { starter, attempt, members, before }
                if self.is_current_starter_alive(starter) =>
            {
                self.on_launch_gang(attempt, &members, before);
            }
            ScheduledSimEvent::RankEnds { starter, subtask, attempt }
                if self.is_current_starter_alive(starter) =>
            {
                self.on_rank_end(subtask, attempt);
            }
            ScheduledSimEvent::Stops { starter, subtask, attempt }
                if self.is_current_starter_alive(starter) =>
            {
                self.on_rank_stopped(subtask, attempt);
            }
            ScheduledSimEvent::NewRun => self.on_new_run(),
            _ => {}
        }
    }

    /// Whether this starter is alive. Messages to a dead starter, and its scheduled events, are dropped.
    fn is_current_starter_alive(&self, starter: u32) -> bool {
        self.is_starter_alive && starter == self.starter
    }

    fn new_starter(&mut self) {
        self.starter += 1;
        self.is_starter_alive = true;
    }

    /// Returns the checkpoint that a restart must be older than, unless the injected bug makes the starter forget it.
    fn checkpoint_upper_bound(&self, before: Option<Restart>) -> Option<Restart> {
        before.filter(|_| self.injected_bug != InjectedJobBug::SuspectForgotten)
    }

    fn on_launch(&mut self, launch: SimLaunch) {
        let waits = launch.after.is_some_and(|(subtask, attempt)| {
            self.world.processes.get(&subtask).is_some_and(|process| process.attempt == attempt)
                || self.held.iter().any(|held| (held.subtask, held.attempt) == (subtask, attempt))
        });
        if waits && self.injected_bug != InjectedJobBug::NoWaiting {
            self.held.push(launch);
            return;
        }
        let SimLaunch { subtask, attempt, resources, before, .. } = launch;
        let mut need = self.spec.needs[subtask.index()];
        let cells = need.cells;
        if self.injected_bug == InjectedJobBug::MoreMemory && need.mem_bytes > 0 && self.random.chance(100) {
            need.mem_bytes += self.spec.topology.numa[0].memory_bytes;
        }
        self.checker.on_launch(subtask, attempt, resources, need, &self.spec);
        let before = self.checkpoint_upper_bound(before);
        let process = self.world.launch(&mut self.random, &self.faults, subtask, attempt, before, cells);
        self.checker.on_restart_from(subtask, attempt, process.from);
        if !matches!(process.outcome, Outcome::NotLaunched { .. }) {
            self.send_to_core(JobEvent::Started { subtask, attempt, from: process.from });
        }
        let starter = self.starter;
        self.queue
            .schedule_after(process.duration_ns, ScheduledSimEvent::RankEnds { starter, subtask, attempt });
    }

    /// Launches a simulated gang. All its ranks restart from one set of checkpoints, and a rank's subtasks end with it.
    fn on_launch_gang(&mut self, attempt: Attempt, members: &[GangMember], before: Option<Restart>) {
        let before = self.checkpoint_upper_bound(before);
        let members = match self.injected_bug {
            InjectedJobBug::RankForgotten if self.random.chance(100) => &members[1..],
            _ => members,
        };
        let all: Vec<SubtaskId> = members.iter().flat_map(|member| member.subtasks.clone()).collect();
        self.checker.on_gang_launch(attempt, all.len());
        let common = self.world.newest_common_checkpoint(&all, attempt, before);
        let starter = self.starter;
        for member in members {
            let resources =
                SimRankResources::from_placement(&member.placement, member.rank, &self.spec.topology);
            let list = || member.subtasks.iter().map(|id| self.spec.needs[id.index()]);
            // Count the rank's cores and total memory only once, with its first subtask.
            let mut mem_bytes = list().map(|need| need.mem_bytes).sum();
            let mut units = resources.units.clone();
            let mut planned_end: Option<(Outcome, u64)> = None;
            for subtask in member.subtasks.iter().copied() {
                let cells = self.spec.needs[subtask.index()].cells;
                let resources = SimRankResources { units: std::mem::take(&mut units), ..resources.clone() };
                let need = SubtaskNeed {
                    mem_bytes: std::mem::take(&mut mem_bytes),
                    ..self.spec.needs[subtask.index()]
                };
                self.checker.on_launch(subtask, attempt, resources, need, &self.spec);
                let from = match self.injected_bug {
                    InjectedJobBug::MixedSet => {
                        self.world.newest_common_checkpoint(&[subtask], attempt, before)
                    }
                    _ => common,
                };
                self.checker.on_restart_from(subtask, attempt, from);
                let key = (subtask, attempt);
                let process = self.world.launch_from(&mut self.random, &self.faults, key, from, cells);
                let (outcome, lasts_ns) = *planned_end.get_or_insert((process.outcome, process.duration_ns));
                self.world.processes.entry(subtask).and_modify(|process| process.outcome = outcome);
                if !matches!(outcome, Outcome::NotLaunched { .. }) {
                    self.send_to_core(JobEvent::Started { subtask, attempt, from });
                }
                self.queue
                    .schedule_after(lasts_ns, ScheduledSimEvent::RankEnds { starter, subtask, attempt });
            }
        }
    }

    /// Simulates that the process that launches a gang's ranks is killed, and the ranks with it, without the core
    /// having ordered that.
    fn on_launcher_killed(&mut self) {
        let subtasks: Vec<_> = self.world.processes.keys().copied().collect();
        for subtask in subtasks {
            if let Some(process) = self.world.kill(&mut self.random, subtask) {
                self.checker.on_rank_ended((subtask, process.attempt), false);
                // A rank may react to the signal by ending normally.
                let outcome = match self.random.below(3) {
                    0 => Outcome::Exited(self.random.below(2) as u8),
                    _ => Outcome::Signalled(9),
                };
                self.report_end(subtask, process.attempt, outcome, true);
            }
        }
    }

    fn on_rank_end(&mut self, subtask: SubtaskId, attempt: Attempt) {
        let Some(process) = self.world.end(subtask, attempt) else { return };
        let success = process.outcome.is_success();
        self.report.rank_failures += u32::from(!success);
        self.checker.on_rank_ended((subtask, attempt), success);
        let mut reported = attempt;
        if self.injected_bug == InjectedJobBug::LateEndAccepted && self.random.chance(300) {
            let other = self.job.all_running().into_iter().find(|running| running.subtask != subtask);
            if let Some(other) = other {
                reported = other.attempt;
                self.report_end(other.subtask, reported, process.outcome, false);
            }
        }
        if reported == attempt {
            self.report_end(subtask, attempt, process.outcome, false);
        }
        self.release_successor(subtask, attempt);
    }

    fn on_rank_stopped(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if self.world.processes.get(&subtask).is_some_and(|process| process.attempt == attempt) {
            self.world.kill(&mut self.random, subtask);
            self.checker.on_rank_ended((subtask, attempt), false);
            self.report_end(subtask, attempt, Outcome::Signalled(15), true);
            self.release_successor(subtask, attempt);
        } else if let Some(at) =
            self.held.iter().position(|held| (held.subtask, held.attempt) == (subtask, attempt))
        {
            // The attempt never ran; a launch behind it waits for the same attempt as it did.
            self.held.remove(at);
            self.report_end(subtask, attempt, Outcome::Signalled(15), true);
        }
    }

    /// Starts the launch that waited for this attempt to end.
    fn release_successor(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if let Some(at) = self.held.iter().position(|held| held.after == Some((subtask, attempt))) {
            let launch = self.held.remove(at);
            self.on_launch(launch);
        }
    }

    fn report_end(&mut self, subtask: SubtaskId, attempt: Attempt, outcome: Outcome, stopped: bool) {
        let progress_cells = self.random.below(self.spec.needs[subtask.index()].cells + 1);
        let ran_ns = self.random.between(1, 1_000_000);
        if self.random.chance(900) {
            let checkpointed_ns = self.random.below(2_000_000);
            self.send_to_core(JobEvent::Measured { subtask, attempt, ran_ns, checkpointed_ns, worked_ns: 0 });
        }
        self.send_to_core(JobEvent::Ended {
            subtask,
            attempt,
            outcome,
            ran_ns,
            stopped,
            checkpoint: self.world.newest_checkpoint_of(subtask, attempt),
            progress_cells,
            result: outcome.is_success().then(|| SimRanks::result_of(subtask, attempt)),
        });
    }

    /// Sends an event from the starter to dcrun. Messages keep their order, so all take the same time.
    fn send_to_core(&mut self, event: JobEvent) {
        let dcrun_generation = self.dcrun_generation;
        self.queue.schedule_after(300, ScheduledSimEvent::ReachesCore { dcrun_generation, event });
    }

    fn maybe_inject_fault(&mut self) {
        if self.is_dcrun_down || self.status.is_some() {
            return;
        }
        if self.is_starter_alive && self.random.chance(self.faults.starter_killed) {
            self.report.starter_crashes += 1;
            self.kill_ranks();
            self.is_starter_alive = false;
            self.send_to_core(JobEvent::StarterLost);
        }
        if self.spec.is_gang() && self.is_starter_alive && self.random.chance(self.faults.starter_killed) {
            self.on_launcher_killed();
        }
        if self.report.dcrun_crashes < DCRUN_CRASHES_MAX && self.random.chance(self.faults.dcrun_killed) {
            self.on_dcrun_killed();
        } else if self.random.chance(self.faults.stopped) {
            let reason = match self.random.below(5) {
                0 => StopReason::TimeLimit,
                1 => StopReason::Signal(15),
                2 => StopReason::BrokenPipe,
                3 => StopReason::Error,
                _ => StopReason::Interrupted,
            };
            self.step(JobEvent::Stop { reason });
        } else if self.random.chance(self.faults.dcrun_killed) {
            let grants = self.random.below(80) as u32;
            self.step(JobEvent::GrantWindow { grants });
        }
    }

    fn kill_ranks(&mut self) {
        self.held.clear();
        if self.injected_bug == InjectedJobBug::NoDeathSignal {
            return;
        }
        let subtasks: Vec<_> = self.world.processes.keys().copied().collect();
        for subtask in subtasks {
            if let Some(process) = self.world.kill(&mut self.random, subtask) {
                self.checker.on_rank_ended((subtask, process.attempt), false);
            }
        }
    }

    fn on_dcrun_killed(&mut self) {
        self.report.dcrun_crashes += 1;
        let lost = usize::from(self.injected_bug == InjectedJobBug::LostRecord);
        if let Err(error) = self.journal.on_crash(&mut self.random, lost) {
            self.checker.on_replayed("", Err(error.to_string()));
        }
        self.is_dcrun_down = true;
        self.dcrun_generation += 1;
        self.kill_ranks(); // The starter sees the end of its socket.
        self.is_starter_alive = false;
        let delay = self.random.between(1, 1_000_000);
        self.queue.schedule_after(delay, ScheduledSimEvent::NewRun);
    }

    fn on_new_run(&mut self) {
        self.spec = maybe_move_to_other_machine(&mut self.random, &self.spec);
        match Job::replay(spec_seen_by_core(&self.spec, self.injected_bug), self.journal.log()) {
            Ok(job) => self.job = job.with_cost_model(random_cost_model(&mut self.random)),
            Err(error) => {
                self.checker.on_replayed("", Err(error.to_string()));
                return;
            }
        }
        // Records read by the replay are synced before anything builds on them.
        self.checker.on_durable(self.journal.on_read_back());
        (self.is_dcrun_down, self.syncing, self.sync_wanted) = (false, false, false);
        self.new_starter();
        self.start_run();
    }

    fn on_finish(&mut self, status: u8) {
        self.compare_replay();
        if status == 0 {
            let needed: Vec<SubtaskId> = self.needed_subtasks().collect();
            self.checker.on_success(needed.into_iter());
        }
        self.status = Some(status);
    }

    fn compare_replay(&mut self) {
        let replayed = Job::replay(self.spec.clone(), self.journal.log())
            .map(|job| job.durable().projection())
            .map_err(|error| error.to_string());
        self.checker.on_replayed(&self.job.durable().projection(), replayed);
    }

    fn add_to_digest(&mut self, action: &JobAction) {
        for byte in format!("{} {action:?}", self.queue.now).bytes() {
            // FNV-1a, 64 bits.
            self.report.digest = (self.report.digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}
