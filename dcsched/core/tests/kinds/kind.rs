//! The rows of the table: what sbatch, srun, salloc and dcrun submit for each kind of job.

use crate::site::{Program, Site};
use crate::{MINUTE, SECOND};
use dc_job::job::{JobSpec, SubtaskNeed};
use dc_model::cluster::{
    AllocationRequest, NodeRequest, ResourceRequest, ShapeRequest, StepLayout, StepRequest,
};
use dc_model::job::Array;
use dc_model::{CpuBind, MpiFamily, RankDistribution, RestartCauseSet, SubtaskId};
use dcsched_core::cluster::{ArrayTaskNeed, JobId};
use std::sync::Arc;

headings! {
    /// A kind of job.
    enum Kind {
        Script = "script",
        PlainTask = "plain task",
        TaskWithAllocation = "task with an allocation",
        Step = "step",
        Interactive = "interactive job",
        Dcrun = "dcrun job",
        Detached = "detached job",
    }
}

/// The indices of an array's tasks. They differ from the numbers of their subtasks, as they may for any array.
const TASK_INDICES: [u32; 2] = [5, 7];

/// The options of a submission.
#[derive(Clone, Debug)]
pub struct Options {
    /// `-N`, or dcrun's `-n`: each node has one core. A plain task always has one node.
    pub nodes: u8,
    /// `-t`.
    pub minutes: u8,
    /// `--time-min`.
    pub time_min_ns: Option<u64>,
    /// `-p`.
    pub queue: String,
    /// `-w`.
    pub node_names: Vec<String>,
    /// Whether the program writes checkpoints.
    pub saves: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 2,
            minutes: 60,
            time_min_ns: None,
            queue: String::new(),
            node_names: Vec::new(),
            saves: true,
        }
    }
}

/// What a command names: a job, or one task of an array.
#[derive(Clone, Debug)]
pub struct Target {
    pub job: JobId,
    /// The index of the array's task; `None` for other kinds.
    pub task: Option<u32>,
    pub subtasks: Vec<SubtaskId>,
}

/// A submitted job of some kind.
pub struct Submitted {
    pub target: Target,
    /// The other task of a task's array.
    pub sibling: Option<Target>,
    /// The script that a step runs in.
    pub script: Option<Target>,
}

impl Kind {
    /// Starts the script that this kind of job runs in, if it needs one.
    pub fn start_enclosing_script(self, site: &mut Site) -> Option<Target> {
        match self {
            Self::Step => {
                let options = Options { minutes: 120, saves: false, ..Options::default() };
                Some(Self::Script.submit(site, None, &options).target)
            }
            Self::Script
            | Self::PlainTask
            | Self::TaskWithAllocation
            | Self::Interactive
            | Self::Dcrun
            | Self::Detached => None,
        }
    }

    /// The index of the task at which operations are aimed.
    pub fn task(self) -> Option<u32> {
        match self {
            Self::PlainTask | Self::TaskWithAllocation => Some(TASK_INDICES[0]),
            Self::Script | Self::Step | Self::Interactive | Self::Dcrun | Self::Detached => None,
        }
    }

    /// Submits a job of this kind. `script` is from [`Kind::start_enclosing_script`].
    pub fn submit(self, site: &mut Site, script: Option<Target>, options: &Options) -> Submitted {
        let mut request = self.request(site, script.as_ref(), options);
        request.scheduling.queue = options.queue.clone();
        if self.task().is_some() {
            request.time_min_ns = options.time_min_ns;
        }
        let need = site.complete_shape(&mut request);
        let plain_need = ArrayTaskNeed { cores: 1, mem_bytes: 0 };
        // A task that may take a gap gets an allocation.
        let is_plain = self == Self::PlainTask && options.time_min_ns.is_none();
        assert_eq!(need == Some(plain_need), is_plain, "the core takes it for another kind");

        let record = [self as u8, options.nodes, options.minutes];
        let spec = self.spec(options.nodes, options.minutes);
        let mut subtasks: Vec<SubtaskId> = (0..spec.needs.len() as u32).map(SubtaskId).collect();
        let program = Program {
            // The script of an interactive job only waits.
            saves: options.saves && self != Self::Interactive,
            has_client: !request.detached,
            task_time_s: spec.options.failure.subtask_time_s,
        };
        let job = site.submit(request, &record, spec, program);

        let mut sibling = None;
        if self.task().is_some() {
            sibling = Some(Target { job, task: Some(TASK_INDICES[1]), subtasks: subtasks.split_off(1) });
        }
        Submitted { target: Target { job, task: self.task(), subtasks }, sibling, script }
    }

    fn request(self, site: &Site, script: Option<&Target>, options: &Options) -> ResourceRequest {
        match self {
            Self::Script => script_request(options),
            Self::PlainTask => {
                array_request(ShapeRequest { nodes_min: 1, counts_threads: true, ..ShapeRequest::default() })
            }
            Self::TaskWithAllocation => array_request(shape_on_nodes(options.nodes)),
            Self::Step => {
                let Some(script) = script else { panic!("a step needs a script") };
                step_request(site, script, options)
            }
            Self::Interactive => ResourceRequest {
                detached: false,
                no_requeue: true,
                allows_moves: options.time_min_ns.is_some(),
                ..script_request(options)
            },
            Self::Dcrun => dcrun_request(options),
            Self::Detached => ResourceRequest { detached: true, ..dcrun_request(options) },
        }
    }

    fn spec(self, nodes: u8, minutes: u8) -> JobSpec {
        match self {
            Self::Script | Self::Interactive => script_spec(1),
            Self::PlainTask | Self::TaskWithAllocation => script_spec(2).with_options(|options| {
                options.array = Array::from_indices(TASK_INDICES.to_vec()).ok();
                options.failure.keep_going = true;
                options.failure.subtask_time_s = Some((u64::from(minutes) * MINUTE / SECOND) as u32);
            }),
            Self::Step => spec_with_ranks(nodes).with_options(|options| {
                options.is_step = true;
                options.mpi = Some(MpiFamily::Pmi);
                options.bind = Some(CpuBind::Core);
                options.distribution = RankDistribution::Block;
                options.failure.restarts = 0;
                options.failure.keep_going = true;
            }),
            Self::Dcrun | Self::Detached => {
                spec_with_ranks(nodes).with_options(|options| options.failure.has_default_restarts = true)
            }
        }
    }
}

/// Decodes the bytes that stand for a job's record. The core never reads a record itself.
pub fn decode_spec(_: &ResourceRequest, record: &[u8]) -> Option<JobSpec> {
    let [kind, nodes, minutes] = *record else { return None };
    Some(Kind::ALL[usize::from(kind)].spec(nodes, minutes))
}

fn spec_with_ranks(ranks: u8) -> JobSpec {
    let need = SubtaskNeed { cells: 1, cores: 1, mem_bytes: 0 };
    let mut spec = JobSpec::with_defaults(vec![need; ranks.into()], ranks.into());
    spec.topology.cores.clear();
    spec.topology.numa.clear();
    spec.releases_cores = true;
    spec
}

fn script_spec(tasks: u8) -> JobSpec {
    spec_with_ranks(tasks).with_options(|options| {
        options.failure.restarts = 0;
        options.failure.restart_on = RestartCauseSet::NONE;
    })
}

fn shape_on_nodes(nodes: u8) -> ShapeRequest {
    ShapeRequest {
        nodes_min: nodes.into(),
        nodes_max: nodes.into(),
        spreads_tasks: true,
        counts_threads: true,
        ..ShapeRequest::default()
    }
}

fn time_limit_ns(options: &Options) -> Option<u64> {
    Some(u64::from(options.minutes) * MINUTE)
}

/// The request of `dcbatch --requeue`.
fn script_request(options: &Options) -> ResourceRequest {
    let nodes = NodeRequest {
        nodes_min: options.nodes.into(),
        only: options.node_names.clone(),
        ..NodeRequest::default()
    };
    let allocation =
        AllocationRequest { nodes, time_limit_ns: time_limit_ns(options), ..AllocationRequest::default() };
    ResourceRequest {
        detached: true,
        allows_moves: true,
        time_min_ns: options.time_min_ns,
        shape: Some(Arc::new(shape_on_nodes(options.nodes))),
        own_allocation: Some(Arc::new(allocation)),
        ..ResourceRequest::default()
    }
}

/// The request of `dcbatch --requeue --array`. The command puts `-t` into the job's record.
fn array_request(shape: ShapeRequest) -> ResourceRequest {
    ResourceRequest {
        detached: true,
        allows_moves: true,
        shape: Some(Arc::new(shape)),
        ..ResourceRequest::default()
    }
}

/// The request of an srun with a task on each node of its script. The command drops `--time-min`.
fn step_request(site: &Site, script: &Target, options: &Options) -> ResourceRequest {
    let mut nodes = NodeRequest::default();
    let mut layout = StepLayout { takes_all_cores: true, ..StepLayout::default() };
    for node in site.nodes_of(script) {
        layout.task_runs.push((nodes.nodes_min, 1));
        nodes.nodes_min += 1;
        nodes.only.push(site.node(node).name().to_owned());
    }
    ResourceRequest {
        nodes,
        time_limit_ns: time_limit_ns(options),
        allocation: Some(script.job),
        step: Some(Arc::new(StepRequest::default())),
        step_layout: Some(Arc::new(layout)),
        ..ResourceRequest::default()
    }
}

fn dcrun_request(options: &Options) -> ResourceRequest {
    ResourceRequest {
        time_limit_ns: time_limit_ns(options),
        time_min_ns: options.time_min_ns,
        ..ResourceRequest::default()
    }
}
