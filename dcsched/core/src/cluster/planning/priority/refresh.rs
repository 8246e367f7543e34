//! Renews the queue index as time passes, and when the policy changes.

use super::fair_share;
use super::multifactor::priority_key_in;
use super::reindex::update_queue_index;
use super::stopped_queues::update_stopped_queues;
use crate::cluster::planning::demand::predict::eligible_since;
use dc_model::{JobId, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_policy::{SchedulingPolicy, SiteCalendar};
use dcsched_state::{ClusterAction, Tables};

/// Once this many jobs have got no cores in a scheduling pass, the pass leaves each subqueue at its first job that gets
/// none.
pub(crate) const SKIPPED_JOBS_MAX: usize = 256;

/// Applies a site's policy and calendar. The index is rebuilt if the policy has changed, and its jobs are returned.
pub(crate) fn on_policy_changed(
    tables: &mut Tables,
    policy: SchedulingPolicy,
    calendar: SiteCalendar,
    out: &mut Vec<ClusterAction>,
) -> Vec<JobId> {
    let mut reindexed = Vec::new();
    if policy != *tables.queue_index.policy() {
        fair_share::save_all_usage(tables, out);
        tables.jobs.mark_all_changed(tables.queue_index.job_ids());
        tables.pass.on_policy_changed();
        let old = tables.queue_index.begin_anew(policy);
        // What running jobs hold of a magnetic reservation is counted by its times.
        tables.queue_index.site.set_calendar(calendar.clone());
        let nodes: Vec<_> = tables.nodes.all_live().keys().copied().collect();
        for node in nodes {
            tables.update_node_tier(node);
        }
        rebuild_queue_index(tables, out);
        tables.queue_index.keep_waiting_times(&old);
        reindexed.extend(tables.queue_index.job_ids());
    }
    tables.queue_index.site.set_calendar(calendar);
    tables.queue_index.next_pass = 0;
    update_stopped_queues(tables, out);
    reindexed
}

/// Rebuilds the queue index from all unfinished jobs. The first job of each subqueue keeps its waiting time since
/// submission.
pub(crate) fn rebuild_queue_index(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let index = &mut tables.queue_index;
    index.fair_share.load_usage(index.site.policy(), &tables.durable.history);
    update_queue_index(tables, out);
    for subqueue in 0..tables.queue_index.pending.subqueue_count() {
        let Some(head) = tables.queue_index.subqueue(subqueue).head else { continue };
        let since = eligible_since(tables, head.id);
        tables.queue_index.pending.set_head_since(subqueue, since);
    }
    tables.queue_index.fair_share.mark_out_of_date();
}

/// Advances the queue index's clock before an event is handled, and journals usage and refreshes priorities when
/// that is due.
pub(crate) fn advance_queue_clock(tables: &mut Tables, now: Tick, out: &mut Vec<ClusterAction>) {
    tables.queue_index.set_now(now);
    while tables.journal.has_disk_space()
        && let Some(record) = tables.queue_index.calendar().unrecorded_period(&tables.durable.history, now)
    {
        fair_share::save_all_usage(tables, out);
        tables.commit_record(record, out);
        tables.queue_index.fair_share.mark_out_of_date();
        tables.pass.request_pass();
    }
    if now >= tables.queue_index.next_tick {
        tables.queue_index.next_tick = now.saturating_add(tables.queue_index.policy().tick_ns);
        fair_share::save_all_usage(tables, out);
        tables.pass.request_pass();
    }
    refresh_priorities(tables);
}

/// Recomputes fair shares and the order of subqueue heads, at most once a second.
pub(crate) fn refresh_priorities(tables: &mut Tables) {
    let now = tables.queue_index.now();
    if now >= tables.queue_index.next_pass {
        tables.queue_index.next_pass = tables.queue_index.calendar().next_opening(now).unwrap_or(Tick::MAX);
        tables.pass.request_pass();
    }
    if let Some(at) = tables.queue_index.fair_share.refreshed_at()
        && now.saturating_sub(at) < SECOND_NS
    {
        return;
    }
    let index = &mut tables.queue_index;
    index.fair_share.refresh(now, index.site.policy());
    index.compute_budget_usage(&tables.durable.history);
    for head in tables.queue_index.pending.take_heads() {
        update_subqueue_head(tables, head.subqueue);
    }
}

pub(crate) fn update_subqueue_head(tables: &mut Tables, subqueue: usize) {
    let first = tables.queue_index.subqueue(subqueue).pending.first();
    let head = first.and_then(|id| priority_key_in(tables, id, subqueue));
    tables.queue_index.pending.set_head(subqueue, head);
}
