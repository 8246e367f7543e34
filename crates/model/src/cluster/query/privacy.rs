//! Who may see what of a listed job. A field is private unless the table here declares it public, and a text is
//! private unless it is made as a public one. The scheduler passes each row through [`Listed::shown_to`].

use super::accounting::AccountingEntry;
use super::detail::{JobDetail, JobRunDetail};
use super::history::JobHistory;
use super::job_request::JobRequest;
use super::rows::{JobRow, SubtaskRow};
use crate::cluster::cron::NextCronRun;
use crate::cluster::{JobAnnotations, ResourceRequest};

/// What other users read in place of a private reason.
const WITHHELD_REASON: &str = "only its owner and operators see why";

/// Whom a listing is for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Audience {
    /// Every user of the cluster.
    #[default]
    Everyone,
    /// The job's owner, or an operator.
    Owner,
}

impl Audience {
    /// A reason that may name the owner's files, as this audience reads it.
    #[must_use]
    pub fn private_reason(self, text: &str) -> &str {
        match self {
            Self::Owner => text,
            Self::Everyone => WITHHELD_REASON,
        }
    }
}

/// A reason in a listing, which can be read only by naming the audience.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Reason {
    for_owner: String,
    for_everyone: String,
}

impl Reason {
    /// A text that has only dc's own words, numbers, and public names.
    #[must_use]
    pub fn public(text: String) -> Self {
        Self { for_owner: text.clone(), for_everyone: text }
    }

    #[must_use]
    pub fn private(text: String) -> Self {
        Self { for_owner: text, for_everyone: WITHHELD_REASON.to_owned() }
    }

    /// Puts the same public words around both forms.
    #[must_use]
    pub fn framed(self, frame: impl Fn(&str) -> String) -> Self {
        Self { for_owner: frame(&self.for_owner), for_everyone: frame(&self.for_everyone) }
    }

    #[must_use]
    pub fn shown_to(&self, audience: Audience) -> &str {
        match audience {
            Audience::Owner => &self.for_owner,
            Audience::Everyone => &self.for_everyone,
        }
    }
}

/// A row of a listing, or a part of one.
pub trait Listed: Sized {
    /// The value with the default in each private field.
    #[must_use]
    fn public_part(self) -> Self;

    #[must_use]
    fn shown_to(self, audience: Audience) -> Self {
        match audience {
            Audience::Owner => self,
            Audience::Everyone => self.public_part(),
        }
    }
}

impl<T: Listed> Listed for Option<T> {
    fn public_part(self) -> Self {
        self.map(T::public_part)
    }
}

impl<T: Listed> Listed for Box<T> {
    fn public_part(mut self) -> Self {
        *self = (*self).public_part();
        self
    }
}

impl<T: Listed> Listed for Vec<T> {
    fn public_part(self) -> Self {
        self.into_iter().map(T::public_part).collect()
    }
}

/// Declares the public fields of types. Of a field after the `;`, the public part of its own type is shown.
macro_rules! public_fields {
    ($($type:ident { $($field:ident),+ $(; $($inner:ident),+)? })+) => {$(
        impl Listed for $type {
            fn public_part(self) -> Self {
                let mut shown = Self::default();
                $(shown.$field = self.$field;)+
                $($(shown.$inner = self.$inner.public_part();)+)?
                shown
            }
        }
    )+};
}

public_fields! {
    // The reason is a `Reason` until the row is made for its audience.
    JobRow {
        id, uuid, name, uid, state, reason, status, ranks, cores, nodes, requested, subtasks, subtasks_done, cells,
        cells_done, ran_ms, left_ms
    }
    SubtaskRow { subtask, state, cells, cells_done, attempt, rank, node, ran_ms, left_ms }
    JobRequest {
        queue, account, cores, nodes, memory_bytes, gpus, limit_ms, held_memory_bytes, held_gpus, is_step, submitted_ms,
        started_ms, ended_ms
    }
    JobDetail {
        id, uid, name, is_array, ranks, resources, priority, submitted_ms, begin_ms, limit_ms;
        resource_request, runs
    }
    JobRunDetail {
        tasks, state, cause, status, signal, nodes, cores, started_ms, ended_ms, elapsed_ms, restarts, held, number,
        limit_ms, held_nodes
    }
    ResourceRequest {
        nodes, time_limit_ns, detached, keep_dirs, allocation, own_allocation, waits, scheduling, no_requeue, priority,
        task_time_s, policy, step, no_kill, array_task, shape, step_layout, time_min_ns, continues_in_rerun, ranks_max,
        allows_moves, first_task_number, nearness, nice, top_rank, tmp_bytes;
        annotations
    }
    JobAnnotations { wckey, mail_on }
    JobHistory { usage, series; entry, request }
    AccountingEntry {
        id, parent, position, uid, status, submitted_ms, started_ms, ended_ms, elapsed_ms, limit_ms, cores, nodes,
        subtasks, cells, balance_permille, restarts, cpu_ms, asked_bytes, peak_bytes, core_ms, charged_ms, lost_ms,
        saved_ms, preemptions, preempted_by, gpus, gpu_ms, signal, mem_bytes, weighted, billing_milli, billing_ms, cpus,
        batch_cpus, batch_bytes, batch_gpus, rank_peak_bytes, read_bytes, written_bytes, gpu_busy_ms, gpu_peak_bytes,
        steps_cpu_ms, steps_read_bytes, steps_written_bytes, steps_gpu_busy_ms, eligible_ms, number, run, runs,
        interactive, name, user, account, queue, kernel, state, nodelist, tasks, qos, reservation, licenses, features,
        wckey, step, cause, batch_host, peak_host
    }
    NextCronRun { uid, line, next_s, last_job, name, schedule, zone }
}
