//! Read-only views of the tables, one for each subject. Their methods are in the modules of those subjects.

use super::Tables;
use super::job_table::JobTable;
use crate::cluster::state::durable::DurableClusterState;

/// What is known of jobs, apart from where they run and wait.
#[derive(Clone, Copy, Debug)]
pub struct Jobs<'a> {
    pub(crate) durable: &'a DurableClusterState,
    pub(crate) jobs: &'a JobTable,
}

/// The states of nodes, and what runs on them.
#[derive(Clone, Copy, Debug)]
pub struct Nodes<'a> {
    pub(crate) tables: &'a Tables,
}

/// What scripts, tasks and their steps hold.
#[derive(Clone, Copy, Debug)]
pub struct Allocations<'a> {
    pub(crate) tables: &'a Tables,
}

/// The order of waiting jobs: priorities, predicted times, and what counts against limits.
#[derive(Clone, Copy, Debug)]
pub struct Queues<'a> {
    pub(crate) tables: &'a Tables,
}

/// What queues, limits, licenses, reservations and maintenance allow a job.
#[derive(Clone, Copy, Debug)]
pub struct SiteRules<'a> {
    pub(crate) tables: &'a Tables,
}

/// Where a job fits on the cores that are free.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    pub(crate) tables: &'a Tables,
}

/// The checks of a submission or a change.
#[derive(Clone, Copy, Debug)]
pub struct Admission<'a> {
    pub(crate) tables: &'a Tables,
}

impl Tables {
    pub fn jobs(&self) -> Jobs<'_> {
        Jobs { durable: &self.durable, jobs: &self.jobs }
    }

    pub fn nodes(&self) -> Nodes<'_> {
        Nodes { tables: self }
    }

    pub fn allocations(&self) -> Allocations<'_> {
        Allocations { tables: self }
    }

    pub fn queues(&self) -> Queues<'_> {
        Queues { tables: self }
    }

    pub fn rules(&self) -> SiteRules<'_> {
        SiteRules { tables: self }
    }

    pub fn placement(&self) -> Placement<'_> {
        Placement { tables: self }
    }

    pub fn admission(&self) -> Admission<'_> {
        Admission { tables: self }
    }
}
