//! The pages `/metrics`, in OpenMetrics text, and `/health`; dcsched(8) lists both.

use super::http::{self, MonitoringPage, MonitoringRequest};
use crate::daemon::accounting::Accounting;
use crate::daemon::alarms::findings::{HealthView, leader_name};
use crate::daemon::clock;
use crate::daemon::journal::JournalBackpressure;
use crate::daemon::query::rows;
use crate::daemon::settings::DaemonSettings;
use dc_model::JobEndState;
use dc_model::cluster::query::members::HeadHostStatus;
use dc_model::cluster::{JobState, NodeState};
use dc_model::node::gres::GPU_KIND;
use dc_model::usage::CurrentUsage;
use dc_sys::mailbox::Mailbox;
use dcsched_core::cluster::find_stuck_job;
use dcsched_core::cluster::{Cluster, NodeView};
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::os::fd::{AsFd, BorrowedFd};

const HEALTHY_HELP: &str = "1 if /health answers ok";

/// Writes the metrics that every fail-over member has.
fn write_role_metrics(text: &mut String, is_leader: bool, has_quorum: bool) {
    write_metric_family(text, "leader", "1 if this member leads", "", [("", u8::from(is_leader))]);
    write_metric_family(
        text,
        "etcd_quorum",
        "1 if this member reaches a quorum of etcd",
        "",
        [("", u8::from(has_quorum))],
    );
}

pub struct MetricsServer {
    /// When this dcsched started, in seconds since 1970.
    started_s: u64,
    ended_job_counts: BTreeMap<&'static str, u64>,
    requests: Option<Mailbox<MonitoringRequest>>,
}

impl MetricsServer {
    pub fn start(settings: &DaemonSettings) -> Result<Self, String> {
        let requests = settings.metrics.as_ref().map(|place| {
            http::start_monitoring_http_server(place, settings.local_socket_policy())
                .map_err(|why| format!("scheduler.metrics of dc.toml, {place}: {why}"))
        });
        let ended = JobEndState::ALL.map(|state| (state.as_str(), 0));
        Ok(Self {
            started_s: clock::host_unix_s(),
            ended_job_counts: ended.into(),
            requests: requests.transpose()?,
        })
    }

    pub fn ready_fd(&self) -> Option<BorrowedFd<'_>> {
        self.requests.as_ref().map(AsFd::as_fd)
    }

    /// Answers the waiting `/metrics` and `/health` requests while this head is a standby.
    pub fn answer_as_standby(&self, health: Result<(), String>, has_quorum: bool, host: HeadHostStatus) {
        for MonitoringRequest { page, answer } in self.requests.iter().flat_map(Mailbox::take) {
            let _ = answer.send(match page {
                MonitoringPage::Metrics => {
                    let mut text = String::new();
                    write_metric_family(
                        &mut text,
                        "healthy",
                        HEALTHY_HELP,
                        "",
                        [("", u8::from(health.is_ok()))],
                    );
                    write_role_metrics(&mut text, false, has_quorum);
                    write_disk_metrics(&mut text, host);
                    Ok(text + "# EOF\n")
                }
                MonitoringPage::Health => health.clone().map(|()| "ok\n".to_owned()),
            });
        }
    }

    pub fn on_ended(&mut self, state: JobEndState) {
        *self.ended_job_counts.entry(state.as_str()).or_default() += 1;
    }
}

/// Appends a metric family. Each sample has a value for `label`, or an empty string.
fn write_metric_family<'a, V: Display>(
    text: &mut String,
    name: &str,
    help: &str,
    label: &str,
    samples: impl IntoIterator<Item = (&'a str, V)>,
) {
    let metric_family = name.strip_suffix("_total").unwrap_or(name);
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let _ = writeln!(text, "# TYPE dc_{metric_family} {kind}\n# HELP dc_{metric_family} {help}.");
    for (of, value) in samples {
        let of = of.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let labels = if of.is_empty() { String::new() } else { format!("{{{label}=\"{of}\"}}") };
        let _ = writeln!(text, "dc_{name}{labels} {value}");
    }
}

/// Converts a disk usage in percent to a ratio. Returns `None` for 0 percent, which stands for unknown.
fn used_ratio(percent: u8) -> Option<f64> {
    if percent > 0 { Some(f64::from(percent) / 100.0) } else { None }
}

fn write_disk_metrics(text: &mut String, host: HeadHostStatus) {
    let disks = [("state", host.state_percent), ("books", host.accounting_percent)];
    let disks = disks.into_iter().filter_map(|(disk, percent)| Some((disk, used_ratio(percent)?)));
    write_metric_family(text, "disk_used_ratio", "Used share of this scheduler's disks", "disk", disks);
}

/// What a leader's pages show beside the facts of the alarms.
pub(in crate::daemon) struct LeaderFigures<'a> {
    pub accounting: &'a Accounting,
    /// Subtasks of all jobs that have not ended.
    pub subtasks: u64,
    pub connections: usize,
    pub alarm_failures: u64,
    pub mail_failures: u64,
}

fn health(view: &HealthView<'_>, figures: &LeaderFigures<'_>) -> Result<(), String> {
    if view.journal.is_full() {
        return Err("the journal's disk is full".to_owned());
    }
    if view.journal.backpressure() != JournalBackpressure::Off {
        return Err("the journal's disk does not keep up".to_owned());
    }
    match figures.accounting.last_write_error() {
        Some(error) => Err(error.to_owned()),
        None => Ok(()),
    }
}

impl MetricsServer {
    /// Answers the waiting `/metrics` and `/health` requests of a running daemon.
    pub(in crate::daemon) fn answer_as_leader(&self, view: &HealthView<'_>, figures: &LeaderFigures<'_>) {
        for MonitoringRequest { page, answer } in self.requests.iter().flat_map(Mailbox::take) {
            let _ = answer.send(match page {
                MonitoringPage::Metrics => Ok(self.metrics_text(view, figures)),
                MonitoringPage::Health => health(view, figures).map(|()| "ok\n".to_owned()),
            });
        }
    }

    /// Renders `/metrics`. The cost grows with the nodes, the running jobs and a bounded number of pending jobs.
    fn metrics_text(&self, view: &HealthView<'_>, figures: &LeaderFigures<'_>) -> String {
        let core = view.core;
        let aux_state = view.journal.aux_state();
        let begun = aux_state.ledger.started_jobs().filter_map(|id| core.tables().job(id));
        let running = begun.filter(|job| rows::job_state(job) != JobState::Waiting).count() as u64;
        let waiting = (core.tables().unfinished_job_count() as u64).saturating_sub(running);
        let mut nodes: BTreeMap<_, u64> = NodeState::ALL
            .iter()
            .filter(|state| !state.is_placeholder())
            .map(|state| (state.as_str(), 0))
            .collect();
        let mut used = 0;
        let mut idle = 0;
        let mut unavailable = 0;
        for node in core.tables().all_nodes() {
            let state = core.tables().shown_node_state(node.id).unwrap_or(node.state);
            *nodes.entry(state.as_str()).or_default() += 1;
            let (all, taken) = node.total_and_used_cores();
            used += u64::from(taken);
            if node.state == NodeState::Up {
                idle += u64::from(all - taken);
            } else {
                unavailable += u64::from(all - taken);
            }
        }
        let one = |value: u64| vec![("", value)];
        let families = [
            ("healthy", HEALTHY_HELP, one(health(view, figures).is_ok().into())),
            ("start_time_seconds", "Start of this dcsched, since 1970", one(self.started_s)),
            ("jobs", "Jobs that have not ended", vec![("running", running), ("waiting", waiting)]),
            (
                "jobs_ended_total",
                "Jobs ended since the start",
                self.ended_job_counts.clone().into_iter().collect(),
            ),
            ("subtasks", "Subtasks of jobs that have not ended", one(figures.subtasks)),
            ("nodes", "Known nodes", nodes.into_iter().collect()),
            (
                "cores",
                "Cores of known nodes",
                vec![("used", used), ("idle", idle), ("unavailable", unavailable)],
            ),
            ("connections", "Connections of nodes and commands", one(figures.connections as u64)),
            ("journal_records_total", "Records of the journal", one(view.journal.last_appended_record())),
            (
                "books_pending_jobs",
                "Ended jobs that the database lacks",
                one(aux_state.ledger.unwritten_entries().len() as u64),
            ),
            ("cron_entries", "Entries of all cron tables", one(aux_state.cron.entries().count() as u64)),
        ];
        let mut text = String::new();
        for (name, help, samples) in families {
            write_metric_family(&mut text, name, help, "state", samples);
        }
        write_usage_metrics(&mut text, core, figures.accounting);
        write_alarm_metrics(&mut text, view);
        let failures = [("alarm", figures.alarm_failures), ("mail", figures.mail_failures)];
        write_metric_family(
            &mut text,
            "command_failures_total",
            "Failed runs of the site's commands",
            "command",
            failures,
        );
        if let Some(leading) = view.leadership {
            write_role_metrics(&mut text, true, true);
            write_metric_family(
                &mut text,
                "epoch",
                "Grows with each new leader",
                "",
                [("", view.journal.epoch())],
            );
            write_metric_family(
                &mut text,
                "etcd_log_bytes",
                "Size of the log in etcd",
                "",
                [("", leading.etcd_log_bytes())],
            );
            let members = leading.members();
            let lags = members.iter().map(|member| (member.name.as_str(), member.lag_ms as f64 / 1000.0));
            write_metric_family(&mut text, "member_lag_seconds", "Age of a member's state", "member", lags);
        }
        text + "# EOF\n"
    }
}

/// Writes what the jobs on each node use, beside what they hold there.
fn write_usage_metrics(text: &mut String, core: &Cluster, accounting: &Accounting) {
    type Figure = fn(&NodeView<'_>, CurrentUsage) -> f64;
    let families: [(&str, &str, Figure); 9] = [
        ("node_cores_allocated", "Cores that jobs hold", |node, _| node.total_and_used_cores().1.into()),
        ("node_cores_busy", "Cores that jobs keep busy", |_, usage| usage.cores_milli as f64 / 1000.0),
        ("node_memory_allocated_bytes", "Memory that jobs hold", |node, _| node.memory_used_bytes() as f64),
        ("node_memory_used_bytes", "Memory that jobs use", |_, usage| usage.mem_bytes as f64),
        ("node_gpus_allocated", "GPUs that jobs hold", |node, _| {
            node.resources().1.get(GPU_KIND).unwrap_or(0).into()
        }),
        ("node_gpus_busy", "GPUs that jobs keep busy", |_, usage| usage.gpus_milli as f64 / 1000.0),
        ("node_gpu_memory_used_bytes", "GPU memory that jobs use", |_, usage| usage.gpu_bytes as f64),
        ("node_read_bytes_per_second", "What jobs read", |_, usage| usage.read_bytes_per_s as f64),
        ("node_written_bytes_per_second", "What jobs write", |_, usage| usage.written_bytes_per_s as f64),
    ];
    let nodes: Vec<_> =
        core.tables().all_nodes().map(|node| (node, accounting.current_node_usage(node.id))).collect();
    for (name, help, figure) in families {
        write_metric_family(
            text,
            name,
            help,
            "node",
            nodes.iter().map(|(node, usage)| (node.name(), figure(node, *usage))),
        );
    }
}

/// Writes the measurements behind the conditions of dc-alarms(7).
fn write_alarm_metrics(text: &mut String, view: &HealthView<'_>) {
    let mut lost = Vec::new();
    let mut drained = Vec::new();
    let mut spools = Vec::new();
    for node in view.permanent_nodes() {
        if view.is_unexpectedly_lost(&node) {
            lost.push((node.name(), 1));
        }
        if node.drain_reason().is_some() {
            drained.push((node.name(), 1));
        }
        if let Some(ratio) = used_ratio(view.spool_percent(&node)) {
            spools.push((node.name(), ratio));
        }
    }
    let help = "1 for a lost node that is neither drained nor in maintenance";
    write_metric_family(text, "node_lost", help, "node", lost);
    write_metric_family(text, "node_drained", "1 for a drained node", "node", drained);
    let help = "Used share of the disk of a node's spool";
    write_metric_family(text, "node_disk_used_ratio", help, "node", spools);
    write_disk_metrics(text, view.host);
    write_clock_metrics(text, view);
    let help = "Start of the last good backup, since 1970; 0 if none is known";
    write_metric_family(text, "backup_time_seconds", help, "", [("", view.last_backup_s())]);
    let waited_s = match find_stuck_job(view.core.tables(), clock::now()) {
        Some(stuck) => stuck.waited_ns / 1_000_000_000,
        None => 0,
    };
    let help = "Longest wait beside idle cores that no rule and no other job explains";
    write_metric_family(text, "idle_wait_seconds", help, "", [("", waited_s)]);
}

fn write_clock_metrics(text: &mut String, view: &HealthView<'_>) {
    let Some(errors) = view.clocks.clock_errors(view.core) else { return };
    let seconds = |ns: i64| (ns as f64 / 1e9).round() as i64;
    let members = view.failover_members();
    let mut heads = Vec::new();
    for standby in members.iter().filter(|member| !member.is_leader && !member.is_lost) {
        heads.push((standby.name.as_str(), standby.host.clock_ahead_s + seconds(errors.date_ns)));
    }
    heads.push((leader_name(&members), seconds(errors.host_ns)));
    let help = "How far a scheduler's clock is ahead of the cluster's time";
    write_metric_family(text, "clock_error_seconds", help, "member", heads);
    let mut wrong = Vec::new();
    for node in view.permanent_nodes() {
        if let Some(&ahead_ns) = errors.nodes_ns.get(&node.id)
            && !dcsched_core::wall_clock::clocks_agree(ahead_ns, 0)
        {
            wrong.push((node.name(), seconds(ahead_ns)));
        }
    }
    let help = "The same for a node whose clock is wrong";
    write_metric_family(text, "node_clock_error_seconds", help, "node", wrong);
}
