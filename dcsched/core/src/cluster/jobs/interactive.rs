//! Interactive jobs: those of salloc, and of an srun outside of a job. The command runs on another host, and the job's
//! script is a placeholder that only waits. docs/design/cluster-states.md has the table.

use crate::cluster::Allocations;
use crate::cluster::JobId;
use crate::cluster::JobKind;
use crate::cluster::Jobs;
use dc_model::SubtaskId;

impl Jobs<'_> {
    /// Whether no client is connected to an interactive job. The job then gets no nodes and preempts nobody.
    pub(crate) fn is_client_absent(self, id: JobId) -> bool {
        self.get(id).is_some_and(|view| view.kind() == JobKind::Interactive && view.subscriber_count() == 0)
    }

    /// Whether an interactive job's client was connected and is gone. After a restart of the scheduler it may just be
    /// late.
    pub(crate) fn has_lost_client(self, id: JobId) -> bool {
        self.is_client_absent(id) && self.jobs.live.get(&id).is_some_and(|live| live.had_subscriber)
    }
}

impl Allocations<'_> {
    /// Whether an interactive job with `--no-kill` still holds a node that can run its placeholder script.
    pub(crate) fn can_move_placeholder(self, id: JobId) -> bool {
        let is_left = |node: &_| {
            self.tables.nodes().is_node_in_service(*node) && !self.tables.nodes().has_node_refused(*node, id)
        };
        self.has_movable_placeholder(id)
            && self.tables.jobs().allocation_cpus(id).is_some_and(|holds| holds.keys().any(is_left))
    }

    /// Whether the placeholder script of an interactive job with `--no-kill` was lost, and is not launched again yet.
    pub(crate) fn has_lost_placeholder(self, id: JobId) -> bool {
        let interruption = || self.tables.jobs().get(id)?.interruption(SubtaskId(0))?.attempt;
        self.has_movable_placeholder(id)
            && interruption().is_some()
            && !self.tables.jobs().is_being_stopped(id)
    }

    /// Whether an interactive job's lost placeholder script is about to be launched on another of the job's nodes. The
    /// job's steps run on.
    pub(crate) fn is_moving_placeholder(self, id: JobId) -> bool {
        self.has_lost_placeholder(id) && self.can_move_placeholder(id)
    }

    /// Whether an interactive job's latest launch only moved its placeholder script to another node, and so is not the
    /// job's start.
    pub(crate) fn has_moved_placeholder(self, id: JobId) -> bool {
        self.has_movable_placeholder(id)
            && self.tables.jobs().get(id).is_some_and(|view| view.rerun_count() > 0)
    }

    fn has_movable_placeholder(self, id: JobId) -> bool {
        self.tables
            .durable
            .jobs
            .get(&id)
            .is_some_and(|entry| entry.resource_request.no_kill && entry.kind == JobKind::Interactive)
    }
}
