//! Requests that only read. Their answers come from read-only views of the core and the components.

use super::Daemon;
use crate::daemon::alarms::alarm_rows;
use crate::daemon::definitions;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, HandlerError, Reply};
use crate::daemon::nodes::slurm_variables::running_script_variables;
use crate::daemon::query::listing::{JobListing, ROWS_PER_MESSAGE_MAX};
use crate::daemon::query::node_rows::NodeListing;
use crate::daemon::query::site;
use crate::daemon::submission::RawSubmission;
use crate::daemon::submit_filter::{self, FilterSubject};
use dc_model::JobUuid;
use dc_model::cluster::{PolicyRequest, SchedulerQuery, ToClient};
use dc_sys::files::escaped;
use dcsched_core::cluster::{ClusterEvent, JobId, NodeId};
use dcsched_core::cluster::{fair_share_rows, priority_factors, priority_weights, queue_rows};
use std::time::Instant;

impl Daemon {
    pub(in crate::daemon) fn node_listing(&self) -> NodeListing<'_> {
        NodeListing {
            core: &self.core,
            settings: &self.settings,
            links: &self.links,
            listeners: &self.listeners,
            providers: &self.providers,
        }
    }

    pub(super) fn job_listing(&self) -> JobListing<'_> {
        JobListing {
            core: &self.core,
            job_cache: &self.job_cache,
            attempts: &self.attempts,
            silences: &self.silences,
            links: &self.links,
            ledger: &self.journal.aux_state().ledger,
        }
    }

    /// Sends the rows of the named jobs, or of all jobs, in messages of bounded length.
    pub(super) fn list_jobs(
        &mut self,
        caller: Caller,
        ids: Vec<JobId>,
        with_ended: bool,
    ) -> Result<Reply, String> {
        caller.require(Permission::List, None)?;
        let listed = self.job_listing().listed_jobs(ids, with_ended);
        // An empty list takes one message too.
        for first in (0..listed.len().max(1)).step_by(ROWS_PER_MESSAGE_MAX) {
            let page = self.job_listing().job_page(caller, &listed, first);
            self.connections.send_to_client(caller.connection, &page);
        }
        Ok(Reply::None)
    }

    pub(super) fn on_scheduler_query(
        &mut self,
        caller: Caller,
        query: SchedulerQuery,
    ) -> Result<Reply, HandlerError> {
        caller.require(Permission::List, None)?;
        // A node is no user, and owns no job.
        let uid = caller.principal.uid().unwrap_or(u32::MAX);
        let request = caller.request;
        self.step_core(ClusterEvent::Deadline)?;
        let answer = match query {
            SchedulerQuery::QueueStatus => ToClient::QueueStatus {
                request,
                queues: queue_rows(self.core.tables()),
                shares: fair_share_rows(self.core.tables()),
            },
            SchedulerQuery::Site => ToClient::Site {
                request,
                site: Box::new(site::site_status(
                    &self.core,
                    &self.config.policy,
                    &self.settings.site_policy.policy,
                )),
            },
            SchedulerQuery::ClusterInfo { uid } => ToClient::ClusterInfo {
                request,
                setup: site::cluster_info_for_user(&self.core, &self.settings, uid),
            },
            SchedulerQuery::Nodes(scheduling) => {
                let nodes = self.node_listing().eligible_rows(uid, &scheduling, &PolicyRequest::default())?;
                ToClient::Nodes { request, nodes }
            }
            SchedulerQuery::NodesFor(scheduling, policy) => ToClient::Nodes {
                request,
                nodes: self.node_listing().eligible_rows(uid, &scheduling, &policy)?,
            },
            SchedulerQuery::Details(selection) => {
                let own_node = self
                    .connections
                    .name_of_node_key(caller.connection)
                    .and_then(|name| self.core.tables().node_by_name(name));
                self.job_listing().job_details_page(caller, own_node, &selection)
            }
            SchedulerQuery::Cores { node } => {
                ToClient::Cores { request, cores: self.job_listing().node_core_usage(NodeId(node)) }
            }
            SchedulerQuery::Labels(ids) => {
                let ids = ids.iter().take(SchedulerQuery::LABEL_JOBS_MAX);
                let jobs =
                    ids.map(|id| site::queue_and_account_labels(&self.core, JobId(*id)).unwrap_or_default());
                ToClient::Labels { request, jobs: jobs.collect() }
            }
            SchedulerQuery::JobRequests(mut ids) => {
                ids.truncate(SchedulerQuery::LABEL_JOBS_MAX);
                ToClient::JobRequests { request, jobs: self.job_listing().job_requests(caller, &ids) }
            }
            SchedulerQuery::Priorities(ids) => {
                let jobs = ids
                    .iter()
                    .take(SchedulerQuery::LABEL_JOBS_MAX)
                    .map(|id| priority_factors(self.core.tables(), JobId(*id)));
                ToClient::Priorities {
                    request,
                    weights: priority_weights(self.core.tables()),
                    jobs: jobs.collect(),
                }
            }
            SchedulerQuery::TaskOfNumber(number) => {
                ToClient::Task { request, task: self.core.tables().task_of_number(number) }
            }
            SchedulerQuery::Definitions => {
                let definitions =
                    definitions::site_definitions(&self.config.policy, &self.journal.aux_state().definitions);
                return Ok(Reply::WhenDurable(ToClient::Definitions {
                    request,
                    definitions: Box::new(definitions),
                }));
            }
            SchedulerQuery::Statistics => {
                let unwritten = self.journal.aux_state().ledger.unwritten_entries().len();
                ToClient::Statistics { request, statistics: self.statistics.statistics(unwritten) }
            }
            SchedulerQuery::Starts => {
                self.start_forecast.renew_if_due(&self.core);
                ToClient::Starts { request, starts: self.start_forecast.rows(&self.core) }
            }
            SchedulerQuery::Variables { job, task } => {
                let variables =
                    running_script_variables(&self.core, &self.job_cache, &self.settings, uid, job, task);
                caller.text(variables.ok_or("Invalid job id specified")?)
            }
            SchedulerQuery::JobUsage(filter) => self.accounting.job_usage_page(
                &self.core,
                &self.journal.aux_state().histories,
                request,
                &filter,
            ),
            SchedulerQuery::NodeUsage { names, with_series } => ToClient::NodeUsage {
                request,
                nodes: self.accounting.node_usage_rows(&self.core, &names, with_series),
            },
            SchedulerQuery::History { of, with_records } => {
                let entries =
                    self.accounting.entry_builder(&self.core, &self.job_cache, self.journal.aux_state());
                self.accounting.start_history_query(
                    &mut self.connections,
                    entries.history_query(caller, of, with_records),
                );
                return Ok(Reply::None);
            }
            SchedulerQuery::Alarms => ToClient::Alarms {
                request,
                alarms: alarm_rows(&self.settings, &self.journal.aux_state().alarms)?,
            },
            SchedulerQuery::TestSubmit { resource_request, record } => {
                let sent = RawSubmission::new(uid, [0; 16], resource_request, record);
                if !submit_filter::must_pass_filter(&self.core, &self.settings, &sent) {
                    return self.test_submission(caller.client(), sent);
                }
                self.send_to_submit_filter(uid, Instant::now(), FilterSubject::Test(caller.client(), sent));
                return Ok(Reply::None);
            }
        };
        Ok(Reply::Now(answer))
    }

    /// Answers `dcctl explain` for a job, a node or a provider.
    pub(super) fn on_explain(&mut self, caller: Caller, what: &str) -> Result<Reply, HandlerError> {
        self.step_core(ClusterEvent::Deadline)?;
        caller.require(Permission::List, None)?;
        let job = match what.parse::<u64>() {
            Ok(id) => Some(JobId(id)),
            Err(_) => JobUuid::parse(what).and_then(|uuid| self.core.tables().job_by_uuid(uuid)),
        };
        let text = if let Some(view) = job.and_then(|id| self.core.tables().job(id)) {
            let job = view.id;
            let audience = caller.audience(view.uid());
            let mut failure = self.job_cache.failure_reason(&self.core, job, audience);
            if !failure.is_empty() {
                failure.push('\n');
            }
            self.core.status().shown_to(audience).explain_job(job)
                + &failure
                + &self.providers.explain_node_demand(&self.core, job)
        } else if let Some(node) = self.core.tables().node_by_name(what) {
            self.core.status().explain_node(node) + &self.providers.explain_provider(what).unwrap_or_default()
        } else if let Some(text) = self.providers.explain_provider(what) {
            text
        } else {
            let what = escaped(what);
            return Err(format!("{what} is neither a job nor a node here: dcqueue -a and dcinfo list them, and dcacct older jobs").into());
        };
        Ok(Reply::Now(caller.text(text)))
    }
}
