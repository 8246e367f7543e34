//! What a simulated cluster uses besides plain jobs and scripts. Each feature has a file with the options that it gives
//! to jobs, with what its users or operators do, and with its checks.

pub mod clients;
pub mod gaps;
pub mod gathers;
pub mod hook_checks;
pub mod hooks;
pub mod memory;
pub mod moves;

use crate::checker::InvariantChecker;
use crate::random_jobs::SimJob;
use crate::view::WorldView;
use crate::work::SimJobKind;
use dc_model::cluster::ClusterRecord;
use dcsched::sim::SimRng;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SimFeatures {
    /// Most nodes have a prolog and an epilog, which may be slow or fail.
    pub hooks: bool,
    /// Operators run `dcctl drain --move`.
    pub moves: bool,
    /// Jobs have `--time-min`, and the cluster has maintenances.
    pub gaps: bool,
    /// Jobs ask for too little memory, most of them with `--retry-mem`.
    pub memory_retries: bool,
    /// Jobs have merges, and their dcruns submit gathers.
    pub gathers: bool,
    /// Some scripts are the placeholders of an salloc.
    pub interactive_jobs: bool,
    /// The tasks of arrays have allocations, and run steps in them.
    pub task_steps: bool,
}

impl SimFeatures {
    pub const NONE: Self = Self {
        hooks: false,
        moves: false,
        gaps: false,
        memory_retries: false,
        gathers: false,
        interactive_jobs: false,
        task_steps: false,
    };

    /// All that users can ask for.
    pub const ALL: Self = Self {
        hooks: true,
        moves: true,
        gaps: true,
        memory_retries: true,
        gathers: true,
        interactive_jobs: true,
        task_steps: true,
    };

    /// Whether the scheduler may ask jobs to save, and stop them, without a queue that preempts.
    pub(crate) fn moves_jobs(self) -> bool {
        self.moves || self.gaps
    }

    /// Whether commands subscribe to their jobs. Otherwise jobs wait for them for longer than a simulation lasts.
    pub(crate) fn has_clients(self) -> bool {
        self.interactive_jobs || self.gathers
    }

    /// Gives a job the options of these features. `cores` are those of each node, the largest first.
    pub(crate) fn add_options(self, random: &mut SimRng, job: &mut SimJob, cores: &[u64]) {
        if self.task_steps && job.work.kind == SimJobKind::Array {
            if job.request.shape.is_none() {
                job.give_tasks_allocations(random, cores);
            }
            job.steps_per_run = random.between(0, 2) as u32;
        }
        if self.interactive_jobs {
            clients::maybe_make_interactive(random, job);
        }
        if self.memory_retries {
            memory::add_options(random, job, cores);
        }
        if self.moves_jobs() {
            moves::add_options(random, job);
        }
        if self.gaps {
            gaps::add_options(random, job);
        }
        if self.gathers {
            gathers::maybe_add_merge(random, job);
        }
    }
}

/// Checks a record before it is appended.
pub fn check_record(world: &WorldView, checker: &mut InvariantChecker, record: &ClusterRecord) {
    clients::check_record(world, checker, record);
    gaps::check_record(world, checker, record);
    gathers::check_record(world, checker, record);
    memory::check_record(world, checker, record);
    moves::check_record(world, checker, record);
}

/// Checks what must have happened by this time.
pub fn check_state(world: &WorldView, checker: &mut InvariantChecker) {
    gaps::check_state(world, checker);
    gathers::check_state(world, checker);
    moves::check_state(world, checker);
}
