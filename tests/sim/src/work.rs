//! A simulated job's subtasks, and the bytes that stand for its job record.

use dc_job::job::{JobSpec, SubtaskNeed};
use dc_model::codec::{ByteReader, ByteWriter};
use dc_model::job::{Array, MergeTarget};
use dc_model::{CpuBind, MpiFamily, RankDistribution, RestartCauseSet};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SimJobKind {
    Plain,
    Gang,
    Script,
    Array,
}

impl SimJobKind {
    pub fn is_script(self) -> bool {
        matches!(self, Self::Script | Self::Array)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SimSubmitCommand {
    Dc,
    /// srun, for tasks that may fail singly.
    Srun,
    /// srun, for the ranks of an MPI program.
    SrunMpi,
    /// mpirun, whose step has one daemon on each node.
    Mpirun,
    /// dcrun, for the gather of its job's results.
    Gather,
}

#[derive(Clone, Debug)]
pub struct SimWorkload {
    pub kind: SimJobKind,
    pub launcher: SimSubmitCommand,
    pub ranks: u32,
    /// The fewest ranks of a gang.
    pub ranks_min: u32,
    /// The subtasks' needs. A cell takes a millisecond on a normal node.
    pub needs: Vec<SubtaskNeed>,
    /// dcrun's `--retry-mem`, in thousandths.
    pub retry_mem_permille: u32,
    pub has_merge: bool,
}

impl SimWorkload {
    /// An MPI job with one rank for each subtask.
    pub fn gang(launcher: SimSubmitCommand, needs: Vec<SubtaskNeed>) -> Self {
        let ranks = needs.len() as u32;
        Self {
            kind: SimJobKind::Gang,
            launcher,
            ranks,
            ranks_min: ranks,
            needs,
            retry_mem_permille: 1000,
            has_merge: false,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut w = ByteWriter::new();
        [self.kind as u32, self.launcher as u32, self.ranks, self.ranks_min]
            .into_iter()
            .for_each(|value| w.u32(value));
        w.u32(self.retry_mem_permille);
        w.u8(u8::from(self.has_merge));
        for need in &self.needs {
            w.u64(need.cells);
            w.u32(need.cores);
            w.u64(need.mem_bytes);
        }
        w.bytes
    }

    pub fn decode(record: &[u8]) -> Option<Self> {
        let mut r = ByteReader::new(record);
        let kind = *[SimJobKind::Plain, SimJobKind::Gang, SimJobKind::Script, SimJobKind::Array]
            .get(r.u32().ok()? as usize)?;
        let launchers = [
            SimSubmitCommand::Dc,
            SimSubmitCommand::Srun,
            SimSubmitCommand::SrunMpi,
            SimSubmitCommand::Mpirun,
            SimSubmitCommand::Gather,
        ];
        let launcher = *launchers.get(r.u32().ok()? as usize)?;
        let (ranks, ranks_min) = (r.u32().ok()?, r.u32().ok()?);
        let retry_mem_permille = r.u32().ok()?;
        let has_merge = r.bool().ok()?;
        let need =
            || Some(SubtaskNeed { cells: r.u64().ok()?, cores: r.u32().ok()?, mem_bytes: r.u64().ok()? });
        let needs = std::iter::from_fn(need).collect();
        Some(Self { kind, launcher, ranks, ranks_min, needs, retry_mem_permille, has_merge })
    }

    /// How the ranks are bound. The cost of the first subtask decides, which is random.
    pub fn bind(&self) -> CpuBind {
        if self.kind.is_script() || self.launcher == SimSubmitCommand::Gather {
            return CpuBind::Core;
        }
        match self.needs[0].cells % 8 {
            1 => CpuBind::Numa,
            2 => CpuBind::Socket,
            3 => CpuBind::None,
            _ => CpuBind::Core,
        }
    }

    pub fn spec(&self) -> JobSpec {
        let mut spec = JobSpec::with_defaults(self.needs.clone(), self.ranks);
        spec.topology.cores.clear();
        spec.topology.numa.clear();
        spec.releases_cores = true;
        let options = &mut spec.options;
        options.bind = Some(self.bind());
        options.failure.restarts = 20;
        options.failure.growth.mem_permille = self.retry_mem_permille;
        if self.has_merge {
            options.merges.push(MergeTarget::concat("/all"));
        }
        if self.kind.is_script() {
            (options.failure.restarts, options.failure.restart_on) = (0, RestartCauseSet::NONE);
        }
        if self.launcher == SimSubmitCommand::Gather {
            options.failure.restarts = 0;
        } else if self.launcher != SimSubmitCommand::Dc {
            (options.is_step, options.failure.restarts) = (true, 0);
            options.distribution = RankDistribution::Block;
            options.failure.keep_going = self.launcher != SimSubmitCommand::SrunMpi;
        }
        match self.kind {
            SimJobKind::Gang => {
                (options.mpi, options.ranks_min) = (Some(MpiFamily::Pmi), Some(self.ranks_min))
            }
            SimJobKind::Array => {
                options.array = Array::from_indices((0..self.needs.len() as u32).collect()).ok();
                options.failure.keep_going = true;
            }
            SimJobKind::Plain | SimJobKind::Script => {}
        }
        spec
    }

    /// Cores that the job needs at once.
    pub fn cores_needed_at_once(&self) -> u32 {
        let cores = self.needs.iter().map(|need| need.cores);
        if self.kind == SimJobKind::Gang { cores.sum() } else { cores.max().unwrap_or(1) }
    }
}
