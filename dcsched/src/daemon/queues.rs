//! The daemon's part of dc-queues(7): passes the policy to the core, answers queries about queues, and limits each
//! user's connections.

use super::authority::{Party, Verb};
use super::links::LinkId;
use super::submission::{self, Sent};
use super::{Daemon, Failed, clock};
use dc_model::Tick;
use dc_model::cluster::client::WARNING;
use dc_model::cluster::{Inquiry, PolicyWants, ReservationRow, Site, Ticket, ToClient, Wants};
use dc_model::codec::Writer;
use dc_model::job::JobRecord;
use dcsched_core::cluster::{Event, JobId};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::collections::{BTreeMap, BTreeSet};

/// The calendar is rebuilt at this interval, so that it follows changes of the clock.
const CALENDAR_NS: u64 = 600_000_000_000;

#[derive(Default, Debug)]
pub struct Queues {
    pub calendar_due: Tick,
    /// Each user's connections.
    links: BTreeMap<u32, BTreeSet<LinkId>>,
}

impl Queues {
    pub fn on_closed(&mut self, link: LinkId, party: Option<Party>) {
        let Some(uid) = party.and_then(|party| party.uid()) else { return };
        let Some(links) = self.links.get_mut(&uid) else { return };
        links.remove(&link);
        if links.is_empty() {
            self.links.remove(&uid);
        }
    }

    /// Whether all connected commands are one user's.
    #[must_use]
    pub fn has_one_user(&self) -> bool {
        self.links.len() <= 1
    }
}

/// Hashes everything that a job's time per cell is assumed to depend on. Returns 0 for a job that resumes an earlier
/// run.
pub fn kernel_of(uid: u32, wants: &Wants, record: &JobRecord) -> u64 {
    if !wants.state.is_empty() {
        return 0;
    }
    let mut w = Writer::new();
    let (nodes, cores) = wants.holds.as_ref().map_or((0, 0), |holds| (holds.nodes.nodes_min, holds.cores));
    [uid, record.options.cores, nodes, cores].into_iter().for_each(|value| w.u32(value));
    record.programs.iter().chain([&record.kernel]).for_each(|file| w.raw(&file.hash.0.to_le_bytes()));
    record.argv.iter().for_each(|arg| w.bytes(arg));
    // Without cells only the same work on as many MPI ranks takes the same time.
    if record.subtasks.iter().all(|subtask| subtask.cells == 1) {
        w.u32(if record.options.mpi.is_some() { record.options.ranks } else { 0 });
        w.bytes(record.cwd.as_os_str().as_encoded_bytes());
        record.subtasks.iter().for_each(|subtask| subtask.args.iter().for_each(|arg| w.bytes(arg)));
    }
    dc_sys::hash::short(&w.bytes)
}

impl Daemon {
    /// Passes the policy and the calendar to the core, if that is due.
    pub(super) fn renew_rules(&mut self) -> Result<(), Failed> {
        let now = clock::now();
        if now < self.queues.calendar_due {
            return Ok(());
        }
        self.queues.calendar_due = now.saturating_add(CALENDAR_NS);
        let date_ns = i128::from(now) + i128::from(clock::date_offset_ns());
        let local = Timestamp::from_nanosecond(date_ns).unwrap_or_default().to_zoned(TimeZone::system());
        self.step(self.settings.rules.event(&local, now))
    }

    /// One line for each reason for which the policy holds jobs that it once admitted.
    pub(super) fn unadmitted_jobs(&self) -> Vec<String> {
        let mut reasons = std::collections::BTreeMap::new();
        for (id, why) in self.core.jobs().filter_map(|id| Some((id, self.core.hold_by_rules(id)?))) {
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

    /// One line for each name in dc.toml that is no user's.
    pub(super) fn unknown_users(&self) -> Vec<String> {
        let names = self.settings.rules.unknown_users.iter();
        names.map(|name| format!("dc.toml names {name}, and this host has no such user: ignored")).collect()
    }

    /// A line about nodes of queues, reservations and maintenances that have never joined: their names may be misspelt.
    pub(super) fn unknown_nodes(&self) -> Option<String> {
        let mut names = self.settings.rules.node_names();
        self.core.nodes().for_each(|node| _ = names.remove(node.name()));
        let first = names.pop_first()?;
        let more = if names.is_empty() { String::new() } else { format!(" and {} more", names.len()) };
        Some(format!("dc.toml names nodes that have not joined: {first}{more}"))
    }

    /// Counts a connection for its user; an error is the reason to close it.
    pub(super) fn count_connection(&mut self, link: LinkId, party: Option<Party>) -> Result<(), String> {
        let Some(uid) = party.and_then(|party| party.uid()) else { return Ok(()) };
        let links = self.queues.links.entry(uid).or_default();
        let local_max = self.settings.caps.per_user_max;
        let (max, key) = match self.settings.rules.connections {
            Some(max) if links.len() as u64 >= max => (max, "limits.connections"),
            _ if party == Some(Party::Local(uid)) && self.links.local_counts(uid).1 > local_max => {
                (local_max as u64, "connections_from_one_max")
            }
            _ => {
                links.insert(link);
                return Ok(());
            }
        };
        Err(format!("a user may have {max} connections ({key} in dc.toml): end other commands first"))
    }

    /// Warns the submitting client if the job will not end in time, will get no mail, or gets a shorter grace period.
    pub(super) fn warn_submitter(&mut self, link: LinkId, job: JobId, of_grace: Option<String>) {
        let of_time = self.core.job(job).and_then(|view| self.core.time_warning(view.wants()));
        let all = of_time.into_iter().chain(self.mail_warning(job)).chain(of_grace);
        if let Some(text) = all.reduce(|a, b| a + "; " + &b) {
            self.send_client(link, &ToClient::Text { request: WARNING, text });
        }
    }

    pub(super) fn on_inquiry(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        inquiry: Inquiry,
    ) -> Result<(), Failed> {
        let (true, Some(uid)) = (self.may(link, party, request, Verb::Look, None), party.uid()) else {
            return Ok(());
        };
        self.step(Event::Due)?;
        let answer = match inquiry {
            Inquiry::Standing => Ok(ToClient::Standing {
                request,
                queues: self.core.queue_rows(),
                shares: self.core.share_rows(),
            }),
            Inquiry::Site => {
                let site = Site { reservations: self.reservation_rows(), ..self.core.site() };
                Ok(ToClient::Site { request, site: Box::new(site) })
            }
            Inquiry::Nodes(ticket) => self.nodes_for(request, uid, &ticket, &PolicyWants::default()),
            Inquiry::NodesFor(ticket, policy) => self.nodes_for(request, uid, &ticket, &policy),
            Inquiry::Details(selection) => {
                let version = self.version_of(link);
                Ok(self.details(version, party, request, &selection))
            }
            Inquiry::Cores { node } => Ok(ToClient::Cores { request, cores: self.cores_of(node) }),
            Inquiry::Alarms => self.alarm_rows().map(|alarms| ToClient::Alarms { request, alarms }),
            Inquiry::Setup { uid } => Ok(ToClient::Setup { request, setup: self.setup(uid) }),
            Inquiry::Labels(ids) => {
                let jobs = ids.iter().take(Inquiry::JOBS_MAX).map(|id| self.labels(*id).unwrap_or_default());
                Ok(ToClient::Labels { request, jobs: jobs.collect() })
            }
            Inquiry::Variables { job, task } => {
                self.variables_of(uid, job, task).map(|text| ToClient::Text { request, text })
            }
            Inquiry::Trial { wants, record } => {
                let warning = self.try_out(Sent { uid, key: [0; 16], wants, record });
                warning.map(|text| ToClient::Text { request, text: text.unwrap_or_default() })
            }
        };
        match answer {
            Ok(answer) => self.send_client(link, &answer),
            Err(why) => self.refuse(link, request, &why),
        }
        Ok(())
    }

    fn nodes_for(
        &self,
        request: u64,
        uid: u32,
        ticket: &Ticket,
        policy: &PolicyWants,
    ) -> Result<ToClient, String> {
        let is_allowed = self.core.nodes_for(uid, ticket, policy)?;
        let all = self.node_rows().into_iter().chain(self.future_node_rows());
        Ok(ToClient::Nodes { request, nodes: all.filter(|row| is_allowed(&row.name)).collect() })
    }

    /// A job's queues and its account. A list of queues that is too long for a label is cut to its first.
    pub(super) fn labels(&self, id: JobId) -> Option<[String; 2]> {
        let ticket = &self.core.job(id)?.wants().ticket;
        let queues = Some(self.core.queue_label(id)).filter(|list| Ticket::named(Some(list), None).is_ok());
        Some([queues.unwrap_or_else(|| ticket.queue.clone()), ticket.account.clone()])
    }

    fn reservation_rows(&self) -> Vec<ReservationRow> {
        let zone = TimeZone::system();
        let unix_ms = |time| zone.to_timestamp(time).map_or(u64::MAX, |at| at.as_millisecond().max(0) as u64);
        let row = |(at, it): (usize, &dc_config::order::Reservation)| ReservationRow {
            name: it.name.clone(),
            nodes: dc_model::hostlist::parse(&it.nodes, dc_config::NODES_MAX).unwrap_or_default(),
            from_ms: unix_ms(it.from),
            until_ms: unix_ms(it.until),
            users: it.users.clone().unwrap_or_else(|| vec!["all".to_owned()]),
            accounts: it.accounts.clone().unwrap_or_default(),
            jobs: self.core.jobs_of_reservation(at),
        };
        self.config.order.reservations.iter().enumerate().map(row).collect()
    }

    fn try_out(&mut self, sent: Sent) -> Result<Option<String>, String> {
        let record = dc_spool::job::decode(&sent.record);
        if record.as_ref().is_ok_and(|record| record.subtasks.len() > 1) {
            return Err("only a batch script can be checked with --test-only".to_owned());
        }
        // One task stands for the array; the scheduling info has the number of tasks.
        submission::check_count(sent.wants.ticket.subtasks.into(), self.limits(sent.uid, &sent.wants))?;
        let checked = submission::check(self.limits(sent.uid, &sent.wants), sent, record, |_| false)?;
        self.core.try_out(checked.submission)
    }
}
