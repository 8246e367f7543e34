//! Jobs that an operator has suspended. They keep their cores, launch nothing, and their run time stands still.

use crate::cluster::Admission;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::request::Request;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_model::Tick;
use dc_model::cluster::control::ControlRecord;

impl Jobs<'_> {
    /// Whether a job, or the script that it runs in, is suspended.
    #[must_use]
    pub fn is_suspended(self, id: JobId) -> bool {
        !self.durable.control.suspended.is_empty()
            && self.get(id).is_some_and(|it| it.suspended_since().is_some())
    }

    /// A job, and the unfinished jobs in its allocation or in its tasks.
    fn jobs_suspended_with(self, id: JobId) -> Vec<JobId> {
        let later = self.durable.jobs.range(id..).filter(|(_, entry)| entry.end.is_none());
        later
            .filter(|(job, entry)| **job == id || entry.resource_request.allocation == Some(id))
            .map(|it| *it.0)
            .collect()
    }
}

impl Admission<'_> {
    /// Checks that a job can be suspended, or continued. An error is a one-line message.
    pub fn check_suspension(self, id: JobId, is_suspended: bool) -> Result<(), String> {
        let view = self.tables.jobs().get(id).ok_or_else(|| format!("there is no job {id}"))?;
        Err(match view.resource_request().allocation {
            _ if view.status().is_some() => format!("job {id} has ended"),
            Some(outer) => format!("job {id} runs inside job {outer}: name that one"),
            None if !is_suspended && view.first_launch().is_none() => {
                format!("job {id} does not run: dcctl release {id} ends a hold")
            }
            None if !is_suspended => return Ok(()),
            None if self.tables.jobs().is_being_stopped(id) => {
                format!("job {id} is ending, and cannot be suspended")
            }
            None if view.first_launch().is_none() => {
                format!("job {id} does not run: dcctl hold {id} keeps it from starting")
            }
            None => return Ok(()),
        })
    }
}

pub(super) fn on_suspend(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    is_suspended: bool,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if !is_suspended {
        requests.push(Request::EndSuspension(id));
        requests.extend(tables.jobs().jobs_suspended_with(id).into_iter().map(Request::RefreshJob));
    } else if !tables.jobs().is_suspended(id) && tables.admission().check_suspension(id, true).is_ok() {
        tables.record_control(ControlRecord::Suspended { job: id, since: Some(now) }, out);
        order_suspension(tables, id, true, out);
        requests.extend(tables.jobs().jobs_suspended_with(id).into_iter().map(Request::RefreshJob));
    }
    requests
}

fn order_suspension(tables: &Tables, id: JobId, is_suspended: bool, out: &mut Vec<ClusterAction>) {
    let mut jobs = tables.jobs().jobs_suspended_with(id);
    if !is_suspended {
        // A script must not wake up before its steps.
        jobs.reverse();
    }
    for id in jobs {
        let (Some(live), Some(entry)) = (tables.jobs.live.get(&id), tables.durable.jobs.get(&id)) else {
            continue;
        };
        let order = |node: &NodeId| ClusterAction::Suspend { node: *node, job: entry.uuid, is_suspended };
        out.extend(live.starter_nodes.iter().map(order));
    }
}

/// Repeats the last order for a job's starter, whose node has registered.
pub(crate) fn repeat_suspension(tables: &Tables, node: NodeId, id: JobId, out: &mut Vec<ClusterAction>) {
    let Some(entry) = tables.durable.jobs.get(&id) else { return };
    if let Some(since) =
        tables.durable.control.suspended.get(&entry.resource_request.allocation.unwrap_or(id))
    {
        out.push(ClusterAction::Suspend { node, job: entry.uuid, is_suspended: since.is_some() });
    }
}

impl Cluster {
    /// Lets a job's processes continue, also in order to stop them. The caller steps the job.
    pub(crate) fn end_suspension(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let Some(Some(since)) = self.tables.durable.control.suspended.get(&id).copied() else { return };
        self.tables.record_control(ControlRecord::Suspended { job: id, since: None }, out);
        order_suspension(&self.tables, id, false, out);
        self.held_launches.release_launches_of_job(&mut self.tables.effects(out), id);
        for job in self.tables.jobs().jobs_suspended_with(id) {
            self.downtime.credit_pause(&mut self.tables.effects(out), now, job, since..now);
            self.tables.restart_orphan_deadline(now, job);
        }
    }
}
