//! Changes of a job that has not ended.

use crate::cluster::{Hold, MemoryRequest, PolicyChange, ResourceRequest, SchedulingInfo, SizeChange, Waits};
use crate::job::Array;

/// A partial update of a job; unset fields stay as they are.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Change {
    /// Return the job to the queue. One that runs is stopped first.
    pub requeue: bool,
    pub held: Option<Hold>,
    /// Earliest start, in ns since 1970; 0: any time.
    pub begin_ns: Option<u64>,
    /// New dependencies. Only [`Waits::after`], [`Waits::is_singleton`] and [`Waits::is_any`] are used.
    pub others: Option<Waits>,
    /// New time limit, in ns; 0: none.
    pub time_limit_ns: Option<u64>,
    pub name: Option<String>,
    /// A new queue or account. A client leaves a name empty to keep it; the journal has the complete value.
    pub ticket: Option<SchedulingInfo>,
    pub priority: Option<u32>,
    /// New time limit of each task of an array, in seconds; 0: none. The scheduler derives it from `time_limit_ns`.
    pub task_time_s: Option<u32>,
    /// A change of the job's policy request. Applied only together with `ticket`, in which the names may be empty.
    pub policy: Option<Box<PolicyChange>>,
    /// Only these tasks of an array are requeued, held, released or given a time limit; or with `ranks_max`, these subtasks.
    pub tasks: Option<Array>,
    /// A new [`ResourceRequest::ranks_max`].
    pub ranks_max: Option<u32>,
    /// A script's new memory, with `ticket`. Only the scheduler sets this, for `--retry-mem`.
    pub memory: Option<MemoryRequest>,
    /// A new size, with `ticket`.
    pub size: Option<Box<SizeChange>>,
    /// Whether a batch script must not run twice.
    pub no_requeue: Option<bool>,
    pub nice: Option<i32>,
    /// Puts the job before its user's other jobs. The scheduler chooses the number.
    pub top_rank: Option<u32>,
}

impl Change {
    /// Applies the change to a job's resource request, except for the name, which is stored in the job record.
    pub fn apply(&self, request: &mut ResourceRequest) {
        if let Some(ns) = self.time_limit_ns {
            let limit = request.own_allocation.as_mut().map_or(&mut request.time_limit_ns, |holds| {
                &mut std::sync::Arc::make_mut(holds).time_limit_ns
            });
            *limit = Some(ns).filter(|ns| *ns > 0);
        }
        if let Some(ticket) = &self.ticket {
            request.scheduling.clone_from(ticket);
            if let Some(policy) = &self.policy {
                request.policy = policy.applied_to(request.policy()).into_shared();
            }
        }
        request.priority = self.priority.unwrap_or(request.priority);
        request.nice = self.nice.unwrap_or(request.nice);
        request.top_rank = self.top_rank.unwrap_or(request.top_rank);
        request.task_time_s = self.task_time_s.or(request.task_time_s);
        request.no_requeue = self.no_requeue.unwrap_or(request.no_requeue);
        request.ranks_max = self.ranks_max.or(request.ranks_max);
        if let Some((shape, memory)) = request.shape.as_mut().zip(self.memory) {
            std::sync::Arc::make_mut(shape).memory = memory;
        }
        self.size.iter().for_each(|size| size.apply(request));
        let waits = &mut request.waits;
        waits.is_requeued |= self.requeue;
        waits.held = self.held.unwrap_or(waits.held);
        waits.begin_ns = self.begin_ns.map_or(waits.begin_ns, |ns| Some(ns).filter(|ns| *ns > 0));
        if let Some(others) = &self.others {
            waits.after.clone_from(&others.after);
            (waits.is_singleton, waits.is_any) = (others.is_singleton, others.is_any);
        }
    }
}
