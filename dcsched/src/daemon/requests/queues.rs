//! The daemon's part of dc-queues(7): passes the policy to the core, answers queries about queues, and limits each
//! user's connections.

use super::submission::{self, RawSubmission};
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::submit_filter::{FilterSubject, WaitingClient};
use crate::daemon::{Daemon, DaemonError, clock};
use dc_config::policy::{QosSettings, QueueSettings};
use dc_model::Tick;
use dc_model::cluster::ShapeRequest;
use dc_model::cluster::client::WARNING_REQUEST_ID;
use dc_model::cluster::{
    PolicyRequest, QueueAccessRow, ReservationRow, ResourceRequest, SchedulerQuery, SchedulingInfo,
    SiteStatus, ToClient,
};
use dc_model::codec::{ByteLayout, ByteWriter};
use dc_model::job::JobRecord;
use dc_model::stored::StoredFormat;
use dcsched_core::cluster::{ClusterEvent, JobId};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::collections::{BTreeMap, BTreeSet};

/// How often the calendar of queue hours and maintenance windows is rebuilt, so that it follows changes of the clock.
const CALENDAR_REFRESH_NS: u64 = 600_000_000_000;

#[derive(Default, Debug)]
pub struct QueuePolicyState {
    pub calendar_due: Tick,
    /// Each user's connections.
    connections_by_user: BTreeMap<u32, BTreeSet<ConnectionId>>,
}

impl QueuePolicyState {
    pub fn on_closed(&mut self, connection: ConnectionId, principal: Option<Principal>) {
        let Some(uid) = principal.and_then(|principal| principal.uid()) else { return };
        let Some(links) = self.connections_by_user.get_mut(&uid) else { return };
        links.remove(&connection);
        if links.is_empty() {
            self.connections_by_user.remove(&uid);
        }
    }

    /// Whether all connected clients belong to the same user.
    #[must_use]
    pub fn has_one_connected_user(&self) -> bool {
        self.connections_by_user.len() <= 1
    }
}

fn queue_access(queue: &QueueSettings, all_qos: &[QosSettings]) -> QueueAccessRow {
    let admitted = all_qos.iter().filter(|qos| qos.queues.as_ref().is_none_or(|it| it.contains(&queue.name)));
    let names: Vec<_> = admitted.map(|qos| qos.name.clone()).collect();
    QueueAccessRow {
        users: queue.users.clone(),
        accounts: queue.accounts.clone(),
        qos: Some(names).filter(|names| names.len() < all_qos.len()),
    }
}

/// Returns the key under which a job's run time is learnt: a hash of everything that its time per cell is assumed to
/// depend on. Returns 0 for a job that resumes an earlier run.
pub fn runtime_estimate_key(uid: u32, wants: &ResourceRequest, record: &JobRecord) -> u64 {
    if !wants.resume_state.is_empty() {
        return 0;
    }
    let mut w = ByteWriter::new();
    let (nodes, cores) =
        wants.own_allocation.as_ref().map_or((0, 0), |holds| (holds.nodes.nodes_min, holds.cores));
    [uid, record.options.cores, nodes, cores].into_iter().for_each(|value| w.u32(value));
    wants.shape.iter().for_each(|shape| w.raw(&<StoredFormat as ByteLayout<ShapeRequest>>::to_bytes(shape)));
    record.programs.iter().chain([&record.kernel]).for_each(|file| w.raw(&file.hash.0.to_le_bytes()));
    record.argv.iter().for_each(|arg| w.bytes(arg));
    // Without cells only the same work on as many MPI ranks takes the same time.
    if record.subtasks.iter().all(|subtask| subtask.cells == 1) {
        w.u32(if record.options.mpi.is_some() { record.options.ranks } else { 0 });
        w.bytes(record.cwd.as_os_str().as_encoded_bytes());
        record.subtasks.iter().for_each(|subtask| subtask.args.iter().for_each(|arg| w.bytes(arg)));
    }
    dc_sys::hash::hash64(&w.bytes)
}

impl Daemon {
    /// Passes the scheduling policy and the calendar of queue hours and maintenance windows to the core, if a refresh
    /// is due.
    pub(crate) fn refresh_policy_if_due(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        if now < self.queues.calendar_due {
            return Ok(());
        }
        self.queues.calendar_due = now.saturating_add(CALENDAR_REFRESH_NS);
        let date_ns = i128::from(now) + i128::from(clock::date_offset_ns());
        let local = Timestamp::from_nanosecond(date_ns).unwrap_or_default().to_zoned(TimeZone::system());
        let members = self.aux_state.groups.members_by_group();
        let policy = self.settings.site_policy.with_group_members(&self.config.policy, &members);
        self.step_core(policy.to_cluster_event(&local, now))
    }

    /// Returns warnings about queued jobs that the scheduling policy once admitted and now holds, one line per reason.
    pub(crate) fn held_job_warnings(&self) -> Vec<String> {
        let mut reasons = std::collections::BTreeMap::new();
        for (id, why) in self
            .core
            .jobs()
            .all()
            .filter_map(|id| Some((id, self.core.admission().policy_hold_with_update_keys(id)?)))
        {
            reasons.entry(why).or_insert((id, 0)).1 += 1;
        }
        let line = |((why, keys), (first, count))| {
            let jobs = if count == 1 {
                format!("job {first} is")
            } else {
                format!("{count} jobs from {first} on are")
            };
            format!("{jobs} held: {why}; dcctl update JOB {keys} moves a job")
        };
        reasons.into_iter().map(line).collect()
    }

    /// Returns one warning for each user name in dc.toml that this host does not know.
    pub(crate) fn unknown_user_warnings(&self) -> Vec<String> {
        let names = self.settings.site_policy.unknown_users.iter();
        names.map(|name| format!("dc.toml names {name}, and this host has no such user: ignored")).collect()
    }

    /// Returns a warning if queues, reservations or maintenance windows name nodes that have never joined: their names
    /// may be misspelt.
    pub(crate) fn unknown_node_warning(&self) -> Option<String> {
        let mut names = self.settings.site_policy.node_names();
        self.core.nodes().all().for_each(|node| _ = names.remove(node.name()));
        let first = names.pop_first()?;
        let more = if names.is_empty() { String::new() } else { format!(" and {} more", names.len()) };
        Some(format!("dc.toml names nodes that have not joined: {first}{more}"))
    }

    /// Counts a new connection against its user's connection limit. An error is the reason to close it.
    pub(crate) fn count_user_connection(
        &mut self,
        connection: ConnectionId,
        principal: Option<Principal>,
    ) -> Result<(), String> {
        let Some(uid) = principal.and_then(|principal| principal.uid()) else { return Ok(()) };
        let links = self.queues.connections_by_user.entry(uid).or_default();
        let local_max = self.settings.connection_limits.per_user_max;
        let (max, key) = match self.settings.site_policy.connections_per_user_max {
            Some(max) if links.len() as u64 >= max => (max, "limits.connections"),
            _ if principal == Some(Principal::Local(uid))
                && self.connections.local_connection_counts(uid).1 > local_max =>
            {
                (local_max as u64, "connections_from_one_max")
            }
            _ => {
                links.insert(connection);
                return Ok(());
            }
        };
        Err(format!(
            "a user may have {max} {} ({key} in dc.toml): end other commands first",
            dc_model::format::plural(max, "connection", "connections")
        ))
    }

    /// Warns the submitting client if the job will not end in time or will get no mail, and adds the `other` warnings.
    pub(crate) fn warn_submitter(&mut self, connection: ConnectionId, job: JobId, other: Option<String>) {
        let of_time = self
            .core
            .jobs()
            .get(job)
            .and_then(|view| self.core.admission().time_limit_warning(view.resource_request()));
        let all = of_time.into_iter().chain(self.mail_warning(job)).chain(other);
        if let Some(text) = all.reduce(|a, b| a + "; " + &b) {
            self.send_to_client(connection, &ToClient::Text { request: WARNING_REQUEST_ID, text });
        }
    }

    pub(crate) fn on_scheduler_query(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        inquiry: SchedulerQuery,
    ) -> Result<(), DaemonError> {
        if !self.authorize_or_refuse(connection, principal, request, Permission::List, None) {
            return Ok(());
        }
        // A node is no user, and owns no job.
        let uid = principal.uid().unwrap_or(u32::MAX);
        self.step_core(ClusterEvent::Deadline)?;
        let answer = match inquiry {
            SchedulerQuery::QueueStatus => Ok(ToClient::QueueStatus {
                request,
                queues: self.core.rules().queue_rows(),
                shares: self.core.rules().fair_share_rows(),
            }),
            SchedulerQuery::Site => {
                let mut site =
                    SiteStatus { reservations: self.reservation_rows(), ..self.core.rules().site_info() };
                for (rules, queue) in site.queue_rules.iter_mut().zip(&self.config.policy.queues) {
                    rules.access = queue_access(queue, &self.config.policy.qos);
                }
                Ok(ToClient::Site { request, site: Box::new(site) })
            }
            SchedulerQuery::Nodes(ticket) => {
                self.eligible_nodes_reply(request, uid, &ticket, &PolicyRequest::default())
            }
            SchedulerQuery::NodesFor(ticket, policy) => {
                self.eligible_nodes_reply(request, uid, &ticket, &policy)
            }
            SchedulerQuery::Details(selection) => {
                let version = self.protocol_version(connection);
                let node =
                    self.name_of_node_key(connection).and_then(|name| self.core.nodes().node_by_name(name));
                Ok(self.job_details_page(version, (principal, node), request, &selection))
            }
            SchedulerQuery::Cores { node } => {
                Ok(ToClient::Cores { request, cores: self.node_core_usage(node) })
            }
            SchedulerQuery::JobUsage(filter) => Ok(self.job_usage_page(request, &filter)),
            SchedulerQuery::NodeUsage { names, with_series } => {
                Ok(ToClient::NodeUsage { request, nodes: self.node_usage_rows(&names, with_series) })
            }
            SchedulerQuery::History { of, with_records } => {
                let query = self.history_query(principal, of, with_records);
                self.on_history_query(connection, request, query);
                return Ok(());
            }
            SchedulerQuery::Alarms => self.alarm_rows().map(|alarms| ToClient::Alarms { request, alarms }),
            SchedulerQuery::ClusterInfo { uid } => {
                Ok(ToClient::ClusterInfo { request, setup: self.cluster_info_for_user(uid) })
            }
            SchedulerQuery::Labels(ids) => {
                let jobs = ids
                    .iter()
                    .take(SchedulerQuery::LABEL_JOBS_MAX)
                    .map(|id| self.queue_and_account_labels(*id).unwrap_or_default());
                Ok(ToClient::Labels { request, jobs: jobs.collect() })
            }
            SchedulerQuery::Priorities(ids) => {
                let jobs = ids
                    .iter()
                    .take(SchedulerQuery::LABEL_JOBS_MAX)
                    .map(|id| self.core.queues().priority_factors(*id));
                Ok(ToClient::Priorities {
                    request,
                    weights: self.core.queues().priority_weights(),
                    jobs: jobs.collect(),
                })
            }
            SchedulerQuery::Starts => {
                self.start_forecast.renew_if_due(&self.core);
                Ok(ToClient::Starts {
                    request,
                    starts: self.start_forecast.rows(|node| self.node_name(node)),
                })
            }
            SchedulerQuery::Variables { job, task } => {
                self.running_script_variables(uid, job, task).map(|text| ToClient::Text { request, text })
            }
            SchedulerQuery::TestSubmit { resource_request, record } => {
                let sent = RawSubmission::new(uid, [0; 16], resource_request, record);
                if self.needs_submit_filter(&sent) {
                    self.send_to_submit_filter(
                        uid,
                        FilterSubject::Test(WaitingClient { connection, request }, sent),
                    );
                } else {
                    self.answer_test_submission(connection, request, sent);
                }
                return Ok(());
            }
        };
        match answer {
            Ok(answer) => self.send_to_client(connection, &answer),
            Err(why) => self.refuse_request(connection, request, &why),
        }
        Ok(())
    }

    fn eligible_nodes_reply(
        &self,
        request: u64,
        uid: u32,
        ticket: &SchedulingInfo,
        policy: &PolicyRequest,
    ) -> Result<ToClient, String> {
        let is_allowed = self.core.admission().eligible_node_filter(uid, ticket, policy)?;
        let all = self.node_rows().into_iter().chain(self.future_node_rows());
        Ok(ToClient::Nodes { request, nodes: all.filter(|row| is_allowed(&row.name)).collect() })
    }

    /// Returns a job's queue names and account name for listings. A list of queues that is too long for a label is cut
    /// to its first queue.
    pub(crate) fn queue_and_account_labels(&self, id: JobId) -> Option<[String; 2]> {
        let ticket = &self.core.jobs().get(id)?.resource_request().scheduling;
        let queues = Some(self.core.jobs().queue_label(id))
            .filter(|list| SchedulingInfo::from_names(Some(list), None).is_ok());
        Some([queues.unwrap_or_else(|| ticket.queue.clone()), ticket.account.clone()])
    }

    fn reservation_rows(&self) -> Vec<ReservationRow> {
        let zone = TimeZone::system();
        let unix_ms = |time| zone.to_timestamp(time).map_or(u64::MAX, |at| at.as_millisecond().max(0) as u64);
        let row = |(at, it): (usize, &dc_config::policy::ReservationSettings)| ReservationRow {
            name: it.name.clone(),
            nodes: dc_model::syntax::hostlist::parse(&it.nodes, dc_config::NODES_MAX).unwrap_or_default(),
            from_ms: unix_ms(it.from),
            until_ms: unix_ms(it.until),
            users: it.users.clone().unwrap_or_else(|| vec!["all".to_owned()]),
            accounts: it.accounts.clone().unwrap_or_default(),
            jobs: self.core.rules().reservation_job_count(at),
        };
        self.config.policy.reservations.iter().enumerate().map(row).collect()
    }

    pub(crate) fn answer_test_submission(
        &mut self,
        connection: ConnectionId,
        request: u64,
        sent: RawSubmission,
    ) {
        let remarks = sent.remarks.clone();
        match self.dry_run_submission(sent) {
            Ok(text) => {
                let mut text = text.unwrap_or_default();
                if let Some(warning) = remarks.warning {
                    // The warnings are the last line, which may be empty.
                    text += if text.is_empty() || text.ends_with('\n') { "" } else { "; " };
                    text += &warning;
                }
                self.send_to_client(connection, &ToClient::Text { request, text });
            }
            Err(why) => self.refuse_request(connection, request, &(why + &remarks.refusal_suffix)),
        }
    }

    fn dry_run_submission(&mut self, mut sent: RawSubmission) -> Result<Option<String>, String> {
        sent.apply_queue_defaults(&self.core);
        let record = dc_spool::job::decode(&sent.record);
        if record.as_ref().is_ok_and(|record| record.subtasks.len() > 1) {
            return Err("only a batch script can be checked with --test-only".to_owned());
        }
        // One task stands for the array; the scheduling info has the number of tasks.
        submission::check_subtask_count(
            sent.wants.scheduling.subtasks.into(),
            self.submission_limits(sent.uid, &sent.wants),
        )?;
        let checked = submission::validate_submission(
            self.submission_limits(sent.uid, &sent.wants),
            sent,
            record,
            |_| false,
        )?;
        self.core.dry_run_submission(checked.submission)
    }
}
