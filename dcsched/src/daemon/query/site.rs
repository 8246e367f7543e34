//! Answers queries for the cluster's settings, queues and reservations.

use crate::daemon::clock;
use crate::daemon::settings::DaemonSettings;
use dc_cli::zone::local_zone;
use dc_config::policy::{PolicySettings, QueueSettings};
use dc_model::cluster::query::detail::{ClusterInfo, SchedulerFacts};
use dc_model::cluster::{QueueAccessRow, ReservationRow, ReservationRules, SchedulingInfo, SiteStatus};
use dc_model::job::SUBTASKS_MAX;
use dc_model::syntax::hostlist;
use dcsched_core::cluster::{Cluster, JobId, QosPolicy, SchedulingPolicy, site_info};
use dcsched_core::cluster::{accounts_of_user, default_queue, is_preemption_enabled, reservation_job_count};
use jiff::{Timestamp, ToSpan};

pub fn site_status(core: &Cluster, policy: &PolicySettings, in_force: &SchedulingPolicy) -> SiteStatus {
    let mut site = SiteStatus { reservations: reservation_rows(core, policy), ..site_info(core.tables()) };
    for (rules, queue) in site.queue_rules.iter_mut().zip(&policy.queues) {
        rules.access = queue_access(queue, &in_force.qos);
    }
    site
}

fn queue_access(queue: &QueueSettings, all_qos: &[QosPolicy]) -> QueueAccessRow {
    let mut admitted = Vec::new();
    for qos in all_qos {
        if qos.queues.contains(&queue.name) {
            admitted.push(qos.name.clone());
        }
    }
    QueueAccessRow {
        users: queue.users.clone(),
        accounts: queue.accounts.clone(),
        qos: if admitted.len() < all_qos.len() { Some(admitted) } else { None },
    }
}

fn reservation_rows(core: &Cluster, policy: &PolicySettings) -> Vec<ReservationRow> {
    let zone = local_zone();
    let unix_ms = |time| match zone.to_timestamp(time) {
        Ok(timestamp) => timestamp.as_millisecond().max(0) as u64,
        Err(_) => u64::MAX,
    };
    let now_ms = clock::unix_ms();
    let today =
        zone.to_datetime(Timestamp::from_millisecond(now_ms.cast_signed()).unwrap_or_default()).date();
    let mut rows = Vec::new();
    for (index, reservation) in policy.reservations.iter().enumerate() {
        // A reservation that repeats is shown with its present or next time.
        let times = reservation.occurrences(today.saturating_sub(8.days())..today.saturating_add(8.days()));
        let coming = times.into_iter().find(|time| unix_ms(time.end) > now_ms);
        let time = coming.unwrap_or(reservation.from..reservation.until);
        rows.push(ReservationRow {
            name: reservation.name.clone(),
            nodes: hostlist::parse(&reservation.nodes, dc_config::NODES_MAX).unwrap_or_default(),
            from_ms: unix_ms(time.start),
            until_ms: unix_ms(time.end),
            users: reservation.users.clone().unwrap_or_else(|| vec!["all".to_owned()]),
            accounts: reservation.accounts.clone().unwrap_or_default(),
            jobs: reservation_job_count(core.tables(), index),
            rules: ReservationRules {
                cores: reservation.cores,
                repeat: reservation.repeat.map(|repeat| repeat.word().to_owned()),
                is_magnetic: reservation.is_magnetic,
            },
        });
    }
    rows
}

/// Returns a job's queue names and account name for listings. A list of queues that is too long for a label is cut to
/// its first queue.
pub fn queue_and_account_labels(core: &Cluster, id: JobId) -> Option<[String; 2]> {
    let scheduling = &core.tables().job(id)?.resource_request().scheduling;
    let mut queues = core.tables().queue_label(id);
    if SchedulingInfo::from_names(Some(&queues), None).is_err() {
        queues.clone_from(&scheduling.queue);
    }
    Some([queues, scheduling.account.clone()])
}

pub fn cluster_info_for_user(core: &Cluster, settings: &DaemonSettings, uid: u32) -> ClusterInfo {
    ClusterInfo {
        name: settings.name.clone(),
        min_job_age_ms: settings.min_job_age.as_millis() as u64,
        lease_ms: settings.lease_ms(),
        jobs_max: settings.core.jobs_max as u64,
        tasks_max: settings.subtasks_max.min(SUBTASKS_MAX.into()),
        accounts: accounts_of_user(core.tables(), uid),
        queue: default_queue(core.tables(), uid),
        now_ms: clock::unix_ms(),
        refuses_mpi_gather: !settings.core.allows_mpi_gather,
        scheduler: SchedulerFacts {
            uid: settings.own_uid,
            grace_max_ms: settings.grace_max_ms,
            has_preemption: is_preemption_enabled(core.tables()),
        },
    }
}
