//! The columns of the table: a scenario for each operation, which is the same for all kinds of job.

use crate::MINUTE;
use crate::commands::{self, Message};
use crate::kind::{Kind, Options, Submitted};
use crate::node::Hook;
use crate::site::{NODE_COUNT, Site, URGENT_QUEUE};
use crate::watch::{RUNS_ON, STARTS, WAITS, Watch};
use dc_model::cluster::{Change, Hold};

headings! {
    /// Something that a user, the scheduler or a failure does to a job.
    enum Operation {
        Hold = "hold",
        Update = "update",
        Suspend = "suspend",
        Requeue = "requeue",
        RequeueAfterEnd = "requeue after end",
        Cancel = "cancel",
        Preempt = "preempt",
        Move = "move",
        Gap = "gap",
        TimeLimit = "time limit",
        LostNode = "lost node",
        LostSecondNode = "lost second node",
        FailedProlog = "failed prolog",
        FailedEpilog = "failed epilog",
        SchedulerRestart = "scheduler restart",
    }
}

/// How long an operation's effects are waited for. A lease, a grace period and the wait for a lost client are shorter.
const EFFECT_TIME: u64 = 3 * MINUTE;
/// A time limit that [`Scenario::reach_short_limit`] waits for.
const SHORT_LIMIT_MINUTES: u8 = 8;

impl Operation {
    /// Runs the operation on a job of this kind at a new site, and returns the cell.
    pub fn observe(self, kind: Kind) -> String {
        let cell = match self {
            Self::Hold => hold(kind),
            Self::Update => update(kind),
            Self::Suspend => suspend(kind),
            Self::Requeue => requeue(kind),
            Self::RequeueAfterEnd => requeue_after_end(kind),
            Self::Cancel => Ok(cancel(kind)),
            Self::Preempt => Ok(preempt(kind)),
            Self::Move => move_off_node(kind),
            Self::Gap => Ok(gap(kind)),
            Self::TimeLimit => time_limit(kind),
            Self::LostNode => Ok(lose_node(kind, 0)),
            Self::LostSecondNode => Ok(lose_node(kind, 1)),
            Self::FailedProlog => Ok(fail_prolog(kind)),
            Self::FailedEpilog => Ok(fail_epilog(kind)),
            Self::SchedulerRestart => Ok(restart_scheduler(kind)),
        };
        match cell {
            Ok(cell) => cell,
            Err(message) => format!("refused (core: {message})"),
        }
    }
}

/// A site with a job that is being watched.
struct Scenario {
    site: Site,
    job: Submitted,
    watch: Watch,
}

impl Scenario {
    /// Submits a job, and lets it run for a minute.
    fn running(kind: Kind, options: &Options) -> Self {
        let mut site = Site::new();
        let script = kind.start_enclosing_script(&mut site);
        let job = kind.submit(&mut site, script, options);
        site.wait(MINUTE);
        let scenario = Self::watching(site, job);
        assert_eq!(scenario.fate(), RUNS_ON, "the job must run before the operation");
        scenario
    }

    fn watching(site: Site, job: Submitted) -> Self {
        let watch = Watch::begin(&site, &job);
        Self { site, job, watch }
    }

    fn change(&mut self, change: Change) -> Result<(), Message> {
        commands::change(&mut self.site, &self.job.target, change)
    }

    fn fate(&self) -> String {
        self.watch.fate(&self.site)
    }

    fn fate_after(&mut self, ns: u64) -> String {
        self.site.wait(ns);
        self.fate()
    }

    /// What a command that was not refused has done.
    fn effect_of_command(&mut self) -> String {
        let fate = self.fate_after(EFFECT_TIME);
        if fate == RUNS_ON { "ignored".to_owned() } else { fate }
    }

    /// Waits until a job that has run for this many minutes is past the short limit.
    fn reach_short_limit(&mut self, minutes_run: u8) -> String {
        let early = self.fate_after(u64::from(SHORT_LIMIT_MINUTES - minutes_run - 1) * MINUTE);
        if early != RUNS_ON {
            return format!("too early: {early}");
        }
        self.effect_of_command()
    }
}

/// The job is held while another has its cores. That one ends, and later the job is released.
fn hold(kind: Kind) -> Result<String, Message> {
    let mut site = Site::new();
    let script = kind.start_enclosing_script(&mut site);
    let earlier = match script {
        Some(_) => Kind::Step.submit(&mut site, script.clone(), &Options::default()),
        None => Kind::Script.submit(&mut site, None, &Options { nodes: NODE_COUNT, ..Options::default() }),
    };
    let job = kind.submit(&mut site, script, &Options::default());
    assert!(site.processes_of(&job.target).is_empty(), "the job must wait before the operation");
    let mut scenario = Scenario::watching(site, job);
    scenario.change(Change { held: Some(Hold::ByUser), ..Change::default() })?;
    scenario.site.finish(&earlier.target);
    let held = scenario.fate_after(EFFECT_TIME);
    scenario.change(Change { held: Some(Hold::No), ..Change::default() })?;
    let released = scenario.fate_after(EFFECT_TIME);
    Ok(match (held.as_str(), released.as_str()) {
        (WAITS, STARTS) => "waits until released".to_owned(),
        (STARTS, STARTS) => "ignored".to_owned(),
        _ => format!("{held}, then {released}"),
    })
}

/// The time limit of the running job is lowered.
fn update(kind: Kind) -> Result<String, Message> {
    let mut scenario = Scenario::running(kind, &Options::default());
    let time_limit_ns = Some(u64::from(SHORT_LIMIT_MINUTES) * MINUTE);
    scenario.change(Change { time_limit_ns, ..Change::default() })?;
    Ok(scenario.reach_short_limit(1))
}

/// The running job is suspended, and later continued.
fn suspend(kind: Kind) -> Result<String, Message> {
    let mut scenario = Scenario::running(kind, &Options::default());
    let target = scenario.job.target.clone();
    commands::suspend(&mut scenario.site, &target, true)?;
    let suspended = scenario.effect_of_command();
    commands::suspend(&mut scenario.site, &target, false)?;
    Ok(match scenario.fate_after(EFFECT_TIME).as_str() {
        RUNS_ON => suspended,
        continued => format!("{suspended}, then {continued}"),
    })
}

fn requeue(kind: Kind) -> Result<String, Message> {
    let mut scenario = Scenario::running(kind, &Options::default());
    scenario.change(Change { requeue: true, ..Change::default() })?;
    Ok(scenario.effect_of_command())
}

fn requeue_after_end(kind: Kind) -> Result<String, Message> {
    let mut scenario = Scenario::running(kind, &Options::default());
    scenario.site.finish(&scenario.job.target);
    assert_eq!(scenario.fate_after(MINUTE), "ends as completed");
    scenario.change(Change { requeue: true, ..Change::default() })?;
    Ok(scenario.effect_of_command())
}

fn cancel(kind: Kind) -> String {
    let mut scenario = Scenario::running(kind, &Options::default());
    commands::cancel(&mut scenario.site, &scenario.job.target);
    scenario.effect_of_command()
}

/// A script of the urgent queue asks for the job's first node.
fn preempt(kind: Kind) -> String {
    let mut scenario = Scenario::running(kind, &Options::default());
    let node = scenario.site.nodes_of(&scenario.job.target)[0];
    let options = Options {
        nodes: 1,
        queue: URGENT_QUEUE.to_owned(),
        node_names: vec![scenario.site.node(node).name().to_owned()],
        ..Options::default()
    };
    let urgent = Kind::Script.submit(&mut scenario.site, None, &options);
    let fate = scenario.fate_after(EFFECT_TIME);
    if scenario.site.nodes_of(&urgent.target) == [node] { fate } else { format!("{fate}; keeps the node") }
}

/// The job's first node is drained with `--move`.
fn move_off_node(kind: Kind) -> Result<String, Message> {
    let mut scenario = Scenario::running(kind, &Options::default());
    let node = scenario.site.nodes_of(&scenario.job.target)[0];
    if let Err(message) = commands::drain_and_move(&mut scenario.site, node) {
        assert_eq!(scenario.fate_after(EFFECT_TIME), RUNS_ON, "{message}");
        return Err(message);
    }
    Ok(scenario.effect_of_command())
}

/// The job is submitted with `--time-min` before a maintenance that is nearer than its time limit.
fn gap(kind: Kind) -> String {
    let mut site = Site::new();
    let script = kind.start_enclosing_script(&mut site);
    site.plan_maintenance(10 * MINUTE..15 * MINUTE);
    let job =
        kind.submit(&mut site, script, &Options { time_min_ns: Some(5 * MINUTE), ..Options::default() });
    site.wait(MINUTE);
    let mut scenario = Scenario::watching(site, job);
    let before = scenario.fate_after(7 * MINUTE);
    let during = scenario.fate_after(4 * MINUTE);
    let processes = scenario.site.processes_of(&scenario.job.target);
    let runs_in_maintenance = processes.iter().any(|process| process.is_running);
    let after = scenario.fate_after(6 * MINUTE);
    match (before.as_str(), during.as_str()) {
        (RUNS_ON, RUNS_ON) => "ignored".to_owned(),
        _ if runs_in_maintenance => format!("{during} during the maintenance"),
        (RUNS_ON, _) => format!("takes it, then {after}"),
        _ => before,
    }
}

fn time_limit(kind: Kind) -> Result<String, Message> {
    let mut scenario =
        Scenario::running(kind, &Options { minutes: SHORT_LIMIT_MINUTES, ..Options::default() });
    scenario.site.wait(3 * MINUTE);
    if let Some(sibling) = &scenario.job.sibling {
        // The sibling begins anew, so that only the task reaches its limit.
        commands::change(&mut scenario.site, sibling, Change { requeue: true, ..Change::default() })?;
        scenario.watch = Watch::begin(&scenario.site, &scenario.job);
    }
    Ok(scenario.reach_short_limit(4))
}

/// The job's node with this index loses power. A script runs on its first node.
fn lose_node(kind: Kind, index: usize) -> String {
    let mut scenario = Scenario::running(kind, &Options::default());
    let nodes = scenario.site.nodes_of(&scenario.job.target);
    let Some(node) = nodes.get(index) else { return "has none".to_owned() };
    scenario.site.kill_node(*node);
    let fate = scenario.fate_after(EFFECT_TIME);
    if fate != RUNS_ON {
        fate
    } else if scenario.site.nodes_of(&scenario.job.target).len() == nodes.len() {
        format!("{RUNS_ON}, gets another node")
    } else {
        format!("{RUNS_ON} without it")
    }
}

/// The first prolog of the job fails.
fn fail_prolog(kind: Kind) -> String {
    let mut site = Site::new();
    let script = kind.start_enclosing_script(&mut site);
    site.failing_hook = Some((Hook::Prolog, kind.task()));
    let job = kind.submit(&mut site, script, &Options::default());
    site.wait(EFFECT_TIME);
    if site.failing_hook.is_some() {
        return "has none".to_owned();
    }
    match Scenario::watching(site, job).fate().as_str() {
        // The site fails the test at a launch on the drained node.
        RUNS_ON => "starts elsewhere".to_owned(),
        fate => fate.to_owned(),
    }
}

/// The job's processes succeed, and its first epilog fails.
fn fail_epilog(kind: Kind) -> String {
    let mut scenario = Scenario::running(kind, &Options::default());
    scenario.site.failing_hook = Some((Hook::Epilog, kind.task()));
    scenario.site.finish(&scenario.job.target);
    let fate = scenario.fate_after(EFFECT_TIME);
    if scenario.site.failing_hook.is_some() { "has none".to_owned() } else { fate }
}

/// The scheduler restarts, and later the job's processes succeed.
fn restart_scheduler(kind: Kind) -> String {
    let mut scenario = Scenario::running(kind, &Options::default());
    let nodes = scenario.site.nodes_of(&scenario.job.target);
    scenario.site.restart_scheduler();
    let mut fate = scenario.fate_after(EFFECT_TIME);
    if scenario.site.nodes_of(&scenario.job.target) != nodes {
        fate += " with other nodes";
    }
    scenario.site.finish(&scenario.job.target);
    match scenario.fate_after(EFFECT_TIME).as_str() {
        "ends as completed" => fate,
        end => format!("{fate}, then {end}"),
    }
}

#[test]
fn a_preempted_task_of_a_suspended_array_saves_and_its_sibling_stays_suspended() {
    let Scenario { mut site, job, .. } = Scenario::running(Kind::PlainTask, &Options::default());
    let array = crate::kind::Target { task: None, ..job.target.clone() };
    commands::suspend(&mut site, &array, true).unwrap();
    let node = site.node(site.nodes_of(&job.target)[0]).name().to_owned();
    let options =
        Options { nodes: 1, queue: URGENT_QUEUE.to_owned(), node_names: vec![node], ..Options::default() };
    Kind::Script.submit(&mut site, None, &options);
    site.wait(EFFECT_TIME);
    let runs = site.processes_of(&job.target);
    assert!(!runs[0].is_suspended && runs[0].has_saved_on_request && runs[1].is_running, "{runs:?}");
    assert!(site.processes_of(&job.sibling.unwrap())[0].is_suspended);
}
