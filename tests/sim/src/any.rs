//! Random jobs. `cores` are those of each node, the largest first.

use crate::run::{MS, SECOND};
use crate::work::{Kind, SubmitCommand, Work};
use dc_model::cluster::{AllocationWants, Hold, NodeWants, Wants, When};
use dc_model::{Attempt, JobUuid, Tick};
use dcsched::sim::Random;
use dcsched_core::job::Need;

/// A job as its simulated user sees it.
pub struct Wanted {
    pub uid: u32,
    pub work: Work,
    pub wants: Wants,
    /// The job's dependency: its kind, and the index of the other job.
    pub after: Option<(When, usize)>,
    /// Each run of this script submits this many steps, one after another.
    pub steps: u32,
    /// The run of a script that has submitted this step.
    pub step_of: Option<(usize, Attempt)>,
    /// The exit status of the job's first subtask.
    pub exits: u8,
    pub submitted: Option<Tick>,
    /// Set once the submission is acknowledged.
    pub id: Option<u64>,
    pub status: Option<u8>,
    /// A step that was refused, or whose script has died before the scheduler stored the submission.
    pub is_abandoned: bool,
}

impl Wanted {
    pub fn new(uid: u32, work: Work) -> Self {
        Self {
            uid,
            work,
            wants: Wants::default(),
            after: None,
            steps: 0,
            step_of: None,
            exits: 0,
            submitted: None,
            id: None,
            status: None,
            is_abandoned: false,
        }
    }

    pub fn is_over(&self) -> bool {
        self.status.is_some() || self.is_abandoned
    }
}

/// The UUID of the simulated job with this index.
pub fn uuid(job: usize) -> JobUuid {
    JobUuid((job as u128 + 1).to_le_bytes())
}

pub fn index(job: JobUuid) -> usize {
    u128::from_le_bytes(job.0) as usize - 1
}

pub fn any_work(random: &mut Random, kind: Kind, subtasks_max: u64) -> Work {
    let subtasks = random.between(1, subtasks_max);
    let need = |_| Need { cells: random.between(1, 20_000), cores: 1, mem_bytes: 0 };
    let needs = (0..subtasks).map(need).collect();
    let ranks = if kind == Kind::Gang || random.chance(300) { subtasks } else { random.between(1, subtasks) };
    let ranks_min = if random.chance(400) { random.between(1, ranks) } else { ranks };
    Work { kind, launcher: SubmitCommand::Dc, ranks: ranks as u32, ranks_min: ranks_min as u32, needs }
}

/// Creates a random job. With `has_limits`, scripts get a time limit that is enough if pauses do not count.
pub fn any_job(random: &mut Random, at: usize, cores: &[u64], has_limits: bool) -> Wanted {
    let (kind, subtasks_max) = match random.below(10) {
        0..3 => (Kind::Plain, 20),
        3..5 => (Kind::Gang, cores.iter().sum::<u64>().min(12)),
        5..8 => (Kind::Script, 1),
        _ => (Kind::Array, 8),
    };
    let mut job = Wanted::new(1000 + random.below(3) as u32, any_work(random, kind, subtasks_max));
    if kind == Kind::Plain {
        for need in &mut job.work.needs {
            if random.chance(50) {
                need.cells = 0;
            }
            if random.chance(100) {
                need.cores = random.between(1, cores[0].min(3)) as u32;
            }
        }
        job.wants.nodes.ranks_per_node = if random.chance(200) { 2 } else { 0 };
        job.wants.nodes.exclusive = random.chance(100);
    }
    if kind == Kind::Script {
        let count = if random.chance(600) { random.between(1, cores.len() as u64) as usize } else { 1 };
        let nodes = NodeWants { nodes_min: count as u32, ..NodeWants::default() };
        let need = &mut job.work.needs[0];
        (need.cells, need.cores) = (2 * need.cells, random.between(1, cores[count - 1]) as u32);
        job.steps = if random.chance(700) { random.between(1, 4) as u32 } else { 0 };
        job.wants.no_kill = random.chance(150);
        let time_limit_ns = (has_limits && job.steps == 0).then_some(3 * need.cells * MS + 30 * SECOND);
        job.wants.holds = Some(std::sync::Arc::new(AllocationWants {
            nodes,
            cores: need.cores,
            time_limit_ns,
            ..AllocationWants::default()
        }));
    }
    if kind.is_script() {
        (job.wants.detached, job.wants.no_requeue) = (true, random.chance(300));
        job.exits = if random.chance(150) { 3 } else { 0 };
        if random.chance(100) {
            job.wants.waits.held = Hold::ByUser;
        }
        if at > 0 && random.chance(400) {
            let all = [When::After, When::AfterAny, When::AfterOk, When::AfterNotOk, When::AfterCorr];
            job.after = Some((all[random.below(5) as usize], random.below(at as u64) as usize));
        }
    }
    job
}
