//! Client requests: each is authorized, then passed to the core or answered directly.

use super::authority::{self, Party, Verb};
use super::links::{LinkId, Side};
use super::{Answer, Daemon, Failed, clock};
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::members::Order;
use dc_model::cluster::{FromClient, Inquiry, ToClient};
use dc_model::{JobUuid, exit};
use dc_sys::files::shown;
use dcsched_core::cluster::{Event, JobId};
use tracing::info;

impl Daemon {
    /// Defers a request, and with it all later requests of the connection.
    pub(super) fn park(&mut self, link: LinkId, request: FromClient) {
        if let Some(it) = self.links.get_mut(link) {
            it.parked = Some(super::links::Parked::Request(Box::new(request)));
            self.parked.push_back(link);
        }
    }

    /// Whether a request must wait after a restart: it would size a job by nodes that are still reconnecting, or see a
    /// new leader without its members.
    pub(super) fn awaits_nodes(&self, link: LinkId, request: &FromClient) -> bool {
        let expected = self.core.expected();
        match request {
            FromClient::ListHeld { allocation, .. } => self
                .core
                .holds(*allocation)
                .is_some_and(|holds| holds.keys().any(|node| expected.contains(node))),
            FromClient::Submit { wants, .. } => self.core.must_step_wait(wants),
            FromClient::Inquire { inquiry: Inquiry::Variables { job, task }, .. } => {
                self.core.is_script_unreported(*job, *task)
            }
            FromClient::Inquire { inquiry: Inquiry::Nodes(_) | Inquiry::NodesFor(..), .. } => {
                self.nodes_due().is_some()
            }
            // A node may vouch for a job's user before it has reported that job.
            FromClient::Enrol(asked) if asked.job.is_some() => {
                let node = self.links.get(link).and_then(|it| self.core.node_by_name(it.key_name.as_ref()?));
                node.is_some_and(|node| expected.contains(&node))
            }
            FromClient::Failover { order, .. } => {
                *order != Order::ShareKeys && self.leading.is_some() && self.members().is_empty()
            }
            _ => false,
        }
    }

    /// Deadline for nodes to reconnect after a restart. Nodes dial at least every tenth of a lease.
    pub(super) fn nodes_due(&self) -> Option<u64> {
        const SECOND_NS: u64 = 1_000_000_000;
        // Several schedulers are dialled more often. Once half of the nodes are back, the rest may have died with the leader.
        let are_most_back = self.by_node.len() >= self.core.expected().len();
        let pause_max = if self.config.scheduler.addresses.len() > 1 && are_most_back {
            SECOND_NS / 2
        } else {
            10 * SECOND_NS
        };
        let due = self.journal.start().run + (self.settings.core.lease_ns / 10).min(pause_max) + SECOND_NS;
        (!self.core.expected().is_empty() && super::clock::now() < due).then_some(due)
    }

    /// Handles a client's message. The inner error is the reason to close the connection.
    pub(super) fn on_client(
        &mut self,
        link: LinkId,
        message: FromClient,
    ) -> Result<Result<(), String>, Failed> {
        let party = {
            let Some(it) = self.links.get_mut(link) else { return Ok(Ok(())) };
            match it.side {
                Side::Silent => it.side = Side::Client,
                Side::Client => {}
                Side::Registering(_) | Side::Node(..) => {
                    return Ok(Err("a node sent a message that only clients may send".to_owned()));
                }
            }
            it.party
        };
        let Some(party) = party else { return Ok(Err("the user is unknown".to_owned())) };
        if self.awaits_nodes(link, &message) {
            self.park(link, message);
            return Ok(Ok(()));
        }
        match message {
            FromClient::Submit { request, key, wants, record } => {
                self.on_submit(link, party, request, key, wants, record)?;
            }
            FromClient::Attach { request, job, after } => {
                self.on_attach(link, party, request, (job, after), false)?;
            }
            FromClient::Watch { request, job, after } => {
                self.on_attach(link, party, request, (job, after), true)?;
            }
            FromClient::Stop { request, job, reason, signal } => {
                self.on_stop(link, party, request, job, (reason, signal))?;
            }
            FromClient::Cancel { request, jobs, states } => {
                self.on_cancel(link, party, request, (&jobs, &states))?;
            }
            FromClient::CancelTasks { request, job, tasks } => {
                self.on_cancel_tasks(link, party, request, job, &tasks)?;
            }
            FromClient::InJob { job, task } => {
                self.links.get_mut(link).into_iter().for_each(|it| it.in_job = Some((job, task)));
            }
            FromClient::Change { request, jobs, change } => {
                self.on_change(link, party, request, &jobs, change)?;
            }
            FromClient::Signal { request, job, signal, subtask, leaders_only, wants_checkpoint } => {
                let how = (signal, leaders_only, wants_checkpoint);
                self.on_signal(link, party, request, job, subtask, how);
            }
            FromClient::Merged { job, status } => {
                self.on_merge_over(link, party, job, |job| Event::MergeEnded { job, status })?;
            }
            FromClient::ResultsLost { job, subtasks } => {
                self.on_merge_over(link, party, job, |job| Event::ResultsLost { job, subtasks })?;
            }
            FromClient::ResultsRefused { job, subtasks } => {
                self.on_merge_over(link, party, job, |job| Event::ResultsRefused { job, subtasks })?;
            }
            FromClient::Horizon { job, left_ns } => self.on_horizon(party, job, left_ns)?,
            FromClient::Books { request, query } => self.on_books_query(link, party, request, query),
            FromClient::Cron { request, ask } => self.on_cron(link, party, request, ask)?,
            FromClient::Window { job, seq } => {
                if let Some(id) = self.core.job_by_uuid(job) {
                    self.followers.on_window(link, id, seq);
                }
            }
            FromClient::ListNodes { request } => self.list_nodes(link, party, request),
            FromClient::ListHeld { request, allocation } => self.list_held(link, party, request, allocation),
            FromClient::ListJobs { request, ids, ended } => self.list_jobs(link, party, request, &ids, ended),
            FromClient::ListSubtasks { request, job, from, count_max } => {
                self.list_subtasks(link, party, request, job, (from, count_max));
            }
            FromClient::Drain { request, nodes, drain, reason } => {
                self.on_drain(link, party, request, &nodes, (drain, &reason))?;
            }
            FromClient::Forget { request, nodes } => self.on_forget(link, party, request, &nodes)?,
            FromClient::Inquire { request, inquiry } => self.on_inquiry(link, party, request, inquiry)?,
            FromClient::Explain { request, what } => {
                self.step(Event::Due)?;
                self.on_explain(link, party, request, &what);
            }
            FromClient::Enrol(asked) => self.on_enrol(link, party, &asked)?,
            FromClient::Failover { request, order } => self.on_failover(link, party, request, order)?,
            FromClient::Reload { request } => {
                if self.may(link, party, request, Verb::Reload, None) {
                    match self.reload() {
                        Ok(text) => self.send_client(link, &ToClient::Text { request, text }),
                        Err(text) => self.refuse(link, request, &text.replace('\n', "; ")),
                    }
                }
            }
        }
        Ok(Ok(()))
    }

    /// Authorizes a request, and sends the refusal if it is not permitted. Every request passes through here.
    pub(super) fn may(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        verb: Verb,
        job: Option<JobId>,
    ) -> bool {
        let owner = job.and_then(|job| self.core.job(job)).map(|view| view.uid());
        if authority::may(self.own_uid, party, verb, owner) {
            return true;
        }
        let uid = party.uid().map_or_else(|| "a node".to_owned(), |uid| format!("user {uid}"));
        info!(%uid, "refused to {}", verb.text());
        self.refuse(link, request, &format!("{uid} may not {}", verb.text()));
        false
    }

    pub(super) fn refuse(&mut self, link: LinkId, request: u64, text: &str) {
        let text = one_line(text);
        self.send_client(link, &ToClient::Refused { request, status: exit::DC_ERROR, text });
    }

    pub(super) fn send_client(&mut self, link: LinkId, message: &ToClient) {
        if link == super::submit::OWN_LINK {
            if let ToClient::Refused { text, .. } = message {
                self.own_refusal = Some(text.clone());
            }
            return;
        }
        if self.links.send(link, message.kind(), message.body(), clock::now()).is_err() {
            self.doom(link, "it does not read its answers");
        }
    }

    /// Sends an answer once all decisions so far are on disk.
    pub(super) fn answer_durably(&mut self, link: LinkId, message: &ToClient) {
        let (kind, body) = (message.kind(), message.body());
        self.answers.push_back(Answer { mark: self.journal.mark(), link, kind, body });
        self.send_answers();
    }

    pub(super) fn send_answers(&mut self) {
        while self.answers.front().is_some_and(|answer| self.journal.is_durable(answer.mark))
            && let Some(answer) = self.answers.pop_front()
        {
            if self.links.send(answer.link, answer.kind, answer.body, clock::now()).is_err() {
                self.doom(answer.link, "it does not read its answers");
            }
        }
    }

    /// Finds the job that a request names, or refuses the request.
    pub(super) fn which(&mut self, link: LinkId, request: u64, which: WhichJob) -> Option<JobId> {
        let id = match which {
            WhichJob::Id(id) => self.core.job(id).map(|view| view.id),
            WhichJob::Uuid(uuid) => self.core.job_by_uuid(uuid),
        };
        if id.is_none() {
            let text = match which {
                WhichJob::Id(id) => {
                    format!("no job has the number {id}: it never existed, or ended too long ago")
                }
                WhichJob::Uuid(uuid) => {
                    format!("no job is called {uuid} here: it never existed, or ended too long ago")
                }
            };
            self.refuse(link, request, &text);
        }
        id
    }

    fn on_explain(&mut self, link: LinkId, party: Party, request: u64, what: &str) {
        if !self.may(link, party, request, Verb::Look, None) {
            return;
        }
        let job = match (what.parse::<u64>(), JobUuid::parse(what)) {
            (Ok(id), _) => self.core.job(id).map(|view| view.id),
            (_, Some(uuid)) => self.core.job_by_uuid(uuid),
            _ => None,
        };
        let provider = self.providers.explain(what).unwrap_or_default();
        let text = match (job, self.core.node_by_name(what)) {
            (Some(job), _) => {
                self.core.explain_job(job) + &line(self.reason_of_end(job)) + &self.explain_demand(job)
            }
            (None, Some(node)) => self.core.explain_node(node) + &provider,
            (None, None) if !provider.is_empty() => provider,
            (None, None) => {
                self.refuse(link, request, &format!("{} is neither a job nor a node here", shown(what)));
                return;
            }
        };
        self.send_client(link, &ToClient::Text { request, text });
    }
}

/// Adds a newline, unless the text is empty.
fn line(text: String) -> String {
    if text.is_empty() { text } else { text + "\n" }
}

/// Turns untrusted text into one line of bounded length without control characters.
pub(super) fn one_line(text: &str) -> String {
    const BYTES_MAX: usize = 1000;
    let mut line = String::new();
    for c in text.chars().map(|c| if c.is_control() { ' ' } else { c }) {
        if line.len() + c.len_utf8() > BYTES_MAX {
            break;
        }
        line.push(c);
    }
    line
}
