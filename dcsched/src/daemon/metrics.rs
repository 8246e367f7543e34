//! The pages `/metrics`, in OpenMetrics text, and `/health`; dcsched(8) lists both.

use super::http::{self, Page, Request};
use super::inbox::Inbox;
use super::journal::Holds;
use super::{Daemon, Settings, clock, rows};
use dc_model::EndState;
use dc_model::cluster::NodeState;
use dc_model::cluster::members::HostFacts;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::os::fd::BorrowedFd;

const HEALTHY: &str = "1 if /health answers ok";

/// Writes the metrics that every fail-over member has.
fn add_role(text: &mut String, is_leader: bool, has_quorum: bool) {
    family(text, "leader", "1 if this member leads", "", [("", u8::from(is_leader))]);
    family(
        text,
        "etcd_quorum",
        "1 if this member reaches a quorum of etcd",
        "",
        [("", u8::from(has_quorum))],
    );
}

pub struct Metrics {
    /// When this dcsched started, in seconds since 1970.
    started_s: u64,
    ended: BTreeMap<&'static str, u64>,
    requests: Option<Inbox<Request>>,
}

impl Metrics {
    pub fn start(settings: &Settings) -> Result<Self, String> {
        let requests = settings.metrics.as_ref().map(|place| {
            http::serve(place, settings.policy())
                .map_err(|why| format!("scheduler.metrics of dc.toml, {place}: {why}"))
        });
        let ended = EndState::ALL.map(|state| (state.word(), 0));
        Ok(Self { started_s: clock::own_unix_s(), ended: ended.into(), requests: requests.transpose()? })
    }

    pub fn ready_fd(&self) -> Option<BorrowedFd<'_>> {
        self.requests.as_ref().map(Inbox::ready_fd)
    }

    /// Answers the waiting requests of a member that does not lead.
    pub fn answer_as_standby(&self, health: Result<(), String>, has_quorum: bool, host: HostFacts) {
        for Request { page, answer } in self.requests.iter().flat_map(Inbox::take) {
            let _ = answer.send(match page {
                Page::Metrics => {
                    let mut text = String::new();
                    family(&mut text, "healthy", HEALTHY, "", [("", u8::from(health.is_ok()))]);
                    add_role(&mut text, false, has_quorum);
                    add_disks(&mut text, host);
                    Ok(text + "# EOF\n")
                }
                Page::Health => health.clone().map(|()| "ok\n".to_owned()),
            });
        }
    }

    pub fn on_ended(&mut self, state: EndState) {
        *self.ended.entry(state.word()).or_default() += 1;
    }
}

/// Appends a metric family. Each sample has a value for `label`, or an empty string.
fn family<'a, V: Display>(
    text: &mut String,
    name: &str,
    help: &str,
    label: &str,
    samples: impl IntoIterator<Item = (&'a str, V)>,
) {
    let (family, kind) = name.strip_suffix("_total").map_or((name, "gauge"), |family| (family, "counter"));
    let _ = writeln!(text, "# TYPE dc_{family} {kind}\n# HELP dc_{family} {help}.");
    for (of, value) in samples {
        let of = of.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let labels = if of.is_empty() { String::new() } else { format!("{{{label}=\"{of}\"}}") };
        let _ = writeln!(text, "dc_{name}{labels} {value}");
    }
}

/// `None` for 0 percent, which stands for unknown.
fn ratio(percent: u8) -> Option<f64> {
    (percent > 0).then(|| f64::from(percent) / 100.0)
}

fn add_disks(text: &mut String, host: HostFacts) {
    let disks = [("state", host.state_percent), ("books", host.books_percent)];
    let disks = disks.into_iter().filter_map(|(disk, percent)| Some((disk, ratio(percent)?)));
    family(text, "disk_used_ratio", "Used share of this scheduler's disks", "disk", disks);
}

impl Daemon {
    pub(super) fn on_scraped(&self) {
        for Request { page, answer } in self.metrics.requests.iter().flat_map(Inbox::take) {
            let _ = answer.send(match page {
                Page::Metrics => Ok(self.metrics_text()),
                Page::Health => self.health().map(|()| "ok\n".to_owned()),
            });
        }
    }

    fn health(&self) -> Result<(), String> {
        if self.journal.is_full() {
            return Err("the journal's disk is full".to_owned());
        }
        if self.journal.holds() != Holds::Nobody {
            return Err("the journal's disk does not keep up".to_owned());
        }
        self.books.trouble.clone().map_or(Ok(()), Err)
    }

    /// Renders `/metrics`. The cost grows with the nodes, the running jobs and a bounded number of pending jobs.
    fn metrics_text(&self) -> String {
        let begun = self.noted.ledger.begun().filter_map(|id| self.core.job(id));
        let running = begun.filter(|view| rows::state(view) != "waiting").count() as u64;
        let waiting = (self.core.jobs_unended() as u64).saturating_sub(running);
        let mut nodes: BTreeMap<_, u64> =
            NodeState::ALL.iter().filter(|it| !it.is_future()).map(|it| (it.word(), 0)).collect();
        let (mut used, mut idle, mut unavailable) = (0, 0, 0);
        for node in self.core.nodes() {
            *nodes.entry(node.state.word()).or_default() += 1;
            let (all, taken) = node.cores();
            used += u64::from(taken);
            *(if node.state == NodeState::Up { &mut idle } else { &mut unavailable }) +=
                u64::from(all - taken);
        }
        let one = |value: u64| vec![("", value)];
        let families = [
            ("healthy", HEALTHY, one(self.health().is_ok().into())),
            ("start_time_seconds", "Start of this dcsched, since 1970", one(self.metrics.started_s)),
            ("jobs", "Jobs that have not ended", vec![("running", running), ("waiting", waiting)]),
            (
                "jobs_ended_total",
                "Jobs ended since the start",
                self.metrics.ended.clone().into_iter().collect(),
            ),
            ("subtasks", "Subtasks of jobs that have not ended", one(self.known.subtasks)),
            ("nodes", "Known nodes", nodes.into_iter().collect()),
            (
                "cores",
                "Cores of known nodes",
                vec![("used", used), ("idle", idle), ("unavailable", unavailable)],
            ),
            ("connections", "Connections of nodes and commands", one(self.links.ids().len() as u64)),
            ("journal_records_total", "Records of the journal", one(self.journal.mark())),
            (
                "books_pending_jobs",
                "Ended jobs that the database lacks",
                one(self.noted.ledger.closed().len() as u64),
            ),
            ("cron_entries", "Entries of all cron tables", one(self.noted.cron.entries().count() as u64)),
        ];
        let mut text = String::new();
        for (name, help, samples) in families {
            family(&mut text, name, help, "state", samples);
        }
        self.add_conditions(&mut text);
        if let Some(leading) = &self.leading {
            add_role(&mut text, true, true);
            family(&mut text, "epoch", "Grows with each new leader", "", [("", self.journal.epoch())]);
            family(&mut text, "etcd_log_bytes", "Size of the log in etcd", "", [("", leading.kept_bytes())]);
            let members = self.members();
            let lags = members.iter().map(|it| (it.name.as_str(), it.lag_ms as f64 / 1000.0));
            family(&mut text, "member_lag_seconds", "Age of a member's state", "member", lags);
        }
        text + "# EOF\n"
    }

    /// Writes the measurements behind the conditions of dc-alarms(7).
    fn add_conditions(&self, text: &mut String) {
        let (mut lost, mut drained, mut spools) = (Vec::new(), Vec::new(), Vec::new());
        for node in self.own_nodes() {
            lost.extend(self.is_missed(&node).then_some((node.name(), 1)));
            drained.extend(node.drained().map(|_| (node.name(), 1)));
            spools.extend(ratio(self.spool_percent(&node)).map(|ratio| (node.name(), ratio)));
        }
        family(
            text,
            "node_lost",
            "1 for a lost node that is neither drained nor in maintenance",
            "node",
            lost,
        );
        family(text, "node_drained", "1 for a drained node", "node", drained);
        family(text, "node_disk_used_ratio", "Used share of the disk of a node's spool", "node", spools);
        add_disks(text, self.own_host());
        if let Some(errors) = self.clock_errors() {
            let (seconds, members) = (|ns: i64| (ns as f64 / 1e9).round() as i64, self.members());
            let standbys = members.iter().filter(|it| !it.is_leader && !it.is_lost);
            let leader = members.iter().find(|it| it.is_leader).map_or("scheduler", |it| &it.name);
            let heads =
                standbys.map(|it| (it.name.as_str(), it.host.clock_ahead_s + seconds(errors.date_ns)));
            let help = "How far a scheduler's clock is ahead of the cluster's time";
            family(
                text,
                "clock_error_seconds",
                help,
                "member",
                heads.chain([(leader, seconds(errors.own_ns))]),
            );
            let nodes =
                self.own_nodes().filter_map(|node| Some((node.name(), *errors.nodes_ns.get(&node.id)?)));
            let wrong = nodes.filter(|(_, ns)| !dcsched_core::date::agree(*ns, 0));
            let help = "The same for a node whose clock is wrong";
            family(
                text,
                "node_clock_error_seconds",
                help,
                "node",
                wrong.map(|(name, ns)| (name, seconds(ns))),
            );
        }
        let help = "Start of the last good backup, since 1970; 0 if none is known";
        family(text, "backup_time_seconds", help, "", [("", self.last_backup_s())]);
        let waited_s = self.core.stuck(clock::now()).map_or(0, |stuck| stuck.waited_ns / 1_000_000_000);
        let help = "Longest wait beside idle cores that no rule and no other job explains";
        family(text, "idle_wait_seconds", help, "", [("", waited_s)]);
        let failures = [("alarm", self.alarms.runner.failures()), ("mail", self.mails.runner.failures())];
        family(text, "command_failures_total", "Failed runs of the site's commands", "command", failures);
    }
}
