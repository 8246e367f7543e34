//! The pages `/metrics`, in OpenMetrics text, and `/health`; dcsched(8) lists both.

use super::http::{self, MonitoringPage, MonitoringRequest};
use crate::daemon::journal::JournalBackpressure;
use crate::daemon::query::rows;
use crate::daemon::{Daemon, DaemonSettings, clock};
use dc_model::JobEndState;
use dc_model::cluster::NodeState;
use dc_model::cluster::query::members::HeadHostStatus;
use dc_model::node::gres::GPU_KIND;
use dc_model::usage::CurrentUsage;
use dc_sys::mailbox::Mailbox;
use dcsched_core::cluster::NodeView;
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
    let (metric_family, kind) =
        name.strip_suffix("_total").map_or((name, "gauge"), |metric_family| (metric_family, "counter"));
    let _ = writeln!(text, "# TYPE dc_{metric_family} {kind}\n# HELP dc_{metric_family} {help}.");
    for (of, value) in samples {
        let of = of.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let labels = if of.is_empty() { String::new() } else { format!("{{{label}=\"{of}\"}}") };
        let _ = writeln!(text, "dc_{name}{labels} {value}");
    }
}

/// Converts a disk usage in percent to a ratio. Returns `None` for 0 percent, which stands for unknown.
fn used_ratio(percent: u8) -> Option<f64> {
    (percent > 0).then(|| f64::from(percent) / 100.0)
}

fn write_disk_metrics(text: &mut String, host: HeadHostStatus) {
    let disks = [("state", host.state_percent), ("books", host.accounting_percent)];
    let disks = disks.into_iter().filter_map(|(disk, percent)| Some((disk, used_ratio(percent)?)));
    write_metric_family(text, "disk_used_ratio", "Used share of this scheduler's disks", "disk", disks);
}

impl Daemon {
    pub(crate) fn serve_monitoring_requests(&self) {
        for MonitoringRequest { page, answer } in self.metrics.requests.iter().flat_map(Mailbox::take) {
            let _ = answer.send(match page {
                MonitoringPage::Metrics => Ok(self.metrics_text()),
                MonitoringPage::Health => self.health().map(|()| "ok\n".to_owned()),
            });
        }
    }

    fn health(&self) -> Result<(), String> {
        if self.journal.is_full() {
            return Err("the journal's disk is full".to_owned());
        }
        if self.journal.backpressure() != JournalBackpressure::Off {
            return Err("the journal's disk does not keep up".to_owned());
        }
        self.accounting.last_write_error.clone().map_or(Ok(()), Err)
    }

    /// Renders `/metrics`. The cost grows with the nodes, the running jobs and a bounded number of pending jobs.
    fn metrics_text(&self) -> String {
        let begun = self.aux_state.ledger.started_jobs().filter_map(|id| self.core.jobs().get(id));
        let running = begun.filter(|view| rows::job_state_name(view) != "waiting").count() as u64;
        let waiting = (self.core.jobs().unfinished_job_count() as u64).saturating_sub(running);
        let mut nodes: BTreeMap<_, u64> =
            NodeState::ALL.iter().filter(|it| !it.is_placeholder()).map(|it| (it.as_str(), 0)).collect();
        let (mut used, mut idle, mut unavailable) = (0, 0, 0);
        for node in self.core.nodes().all() {
            *nodes
                .entry(self.core.nodes().shown_node_state(node.id).unwrap_or(node.state).as_str())
                .or_default() += 1;
            let (all, taken) = node.total_and_used_cores();
            used += u64::from(taken);
            *(if node.state == NodeState::Up { &mut idle } else { &mut unavailable }) +=
                u64::from(all - taken);
        }
        let one = |value: u64| vec![("", value)];
        let families = [
            ("healthy", HEALTHY_HELP, one(self.health().is_ok().into())),
            ("start_time_seconds", "Start of this dcsched, since 1970", one(self.metrics.started_s)),
            ("jobs", "Jobs that have not ended", vec![("running", running), ("waiting", waiting)]),
            (
                "jobs_ended_total",
                "Jobs ended since the start",
                self.metrics.ended_job_counts.clone().into_iter().collect(),
            ),
            ("subtasks", "Subtasks of jobs that have not ended", one(self.job_cache.live_subtask_count)),
            ("nodes", "Known nodes", nodes.into_iter().collect()),
            (
                "cores",
                "Cores of known nodes",
                vec![("used", used), ("idle", idle), ("unavailable", unavailable)],
            ),
            ("connections", "Connections of nodes and commands", one(self.connections.ids().len() as u64)),
            ("journal_records_total", "Records of the journal", one(self.journal.last_appended_record())),
            (
                "books_pending_jobs",
                "Ended jobs that the database lacks",
                one(self.aux_state.ledger.unwritten_entries().len() as u64),
            ),
            ("cron_entries", "Entries of all cron tables", one(self.aux_state.cron.entries().count() as u64)),
        ];
        let mut text = String::new();
        for (name, help, samples) in families {
            write_metric_family(&mut text, name, help, "state", samples);
        }
        self.write_usage_metrics(&mut text);
        self.write_alarm_metrics(&mut text);
        if let Some(leading) = &self.leadership {
            write_role_metrics(&mut text, true, true);
            write_metric_family(
                &mut text,
                "epoch",
                "Grows with each new leader",
                "",
                [("", self.journal.epoch())],
            );
            write_metric_family(
                &mut text,
                "etcd_log_bytes",
                "Size of the log in etcd",
                "",
                [("", leading.etcd_log_bytes())],
            );
            let members = self.failover_members();
            let lags = members.iter().map(|it| (it.name.as_str(), it.lag_ms as f64 / 1000.0));
            write_metric_family(&mut text, "member_lag_seconds", "Age of a member's state", "member", lags);
        }
        text + "# EOF\n"
    }

    /// Writes what the jobs on each node use, beside what they hold there.
    fn write_usage_metrics(&self, text: &mut String) {
        type Figure = fn(&NodeView<'_>, CurrentUsage) -> f64;
        let families: [(&str, &str, Figure); 9] = [
            ("node_cores_allocated", "Cores that jobs hold", |node, _| node.total_and_used_cores().1.into()),
            ("node_cores_busy", "Cores that jobs keep busy", |_, it| it.cores_milli as f64 / 1000.0),
            ("node_memory_allocated_bytes", "Memory that jobs hold", |node, _| {
                node.memory_used_bytes() as f64
            }),
            ("node_memory_used_bytes", "Memory that jobs use", |_, it| it.mem_bytes as f64),
            ("node_gpus_allocated", "GPUs that jobs hold", |node, _| {
                node.resources().1.get(GPU_KIND).unwrap_or(0).into()
            }),
            ("node_gpus_busy", "GPUs that jobs keep busy", |_, it| it.gpus_milli as f64 / 1000.0),
            ("node_gpu_memory_used_bytes", "GPU memory that jobs use", |_, it| it.gpu_bytes as f64),
            ("node_read_bytes_per_second", "What jobs read", |_, it| it.read_bytes_per_s as f64),
            ("node_written_bytes_per_second", "What jobs write", |_, it| it.written_bytes_per_s as f64),
        ];
        let with_usage =
            |node: NodeView<'_>| self.usage.node_usage(node.id).map(|it| it.0).unwrap_or_default();
        let nodes: Vec<_> = self.core.nodes().all().map(|node| (node, with_usage(node))).collect();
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
    fn write_alarm_metrics(&self, text: &mut String) {
        let (mut lost, mut drained, mut spools) = (Vec::new(), Vec::new(), Vec::new());
        for node in self.permanent_nodes() {
            lost.extend(self.is_unexpectedly_lost(&node).then_some((node.name(), 1)));
            drained.extend(node.drain_reason().map(|_| (node.name(), 1)));
            spools.extend(used_ratio(self.spool_percent(&node)).map(|ratio| (node.name(), ratio)));
        }
        write_metric_family(
            text,
            "node_lost",
            "1 for a lost node that is neither drained nor in maintenance",
            "node",
            lost,
        );
        write_metric_family(text, "node_drained", "1 for a drained node", "node", drained);
        write_metric_family(
            text,
            "node_disk_used_ratio",
            "Used share of the disk of a node's spool",
            "node",
            spools,
        );
        write_disk_metrics(text, self.host_status());
        if let Some(errors) = self.clock_errors() {
            let (seconds, members) = (|ns: i64| (ns as f64 / 1e9).round() as i64, self.failover_members());
            let standbys = members.iter().filter(|it| !it.is_leader && !it.is_lost);
            let leader = members.iter().find(|it| it.is_leader).map_or("scheduler", |it| &it.name);
            let heads =
                standbys.map(|it| (it.name.as_str(), it.host.clock_ahead_s + seconds(errors.date_ns)));
            let help = "How far a scheduler's clock is ahead of the cluster's time";
            write_metric_family(
                text,
                "clock_error_seconds",
                help,
                "member",
                heads.chain([(leader, seconds(errors.host_ns))]),
            );
            let nodes = self
                .permanent_nodes()
                .filter_map(|node| Some((node.name(), *errors.nodes_ns.get(&node.id)?)));
            let wrong = nodes.filter(|(_, ns)| !dcsched_core::wall_clock::clocks_agree(*ns, 0));
            let help = "The same for a node whose clock is wrong";
            write_metric_family(
                text,
                "node_clock_error_seconds",
                help,
                "node",
                wrong.map(|(name, ns)| (name, seconds(ns))),
            );
        }
        let help = "Start of the last good backup, since 1970; 0 if none is known";
        write_metric_family(text, "backup_time_seconds", help, "", [("", self.last_backup_s())]);
        let waited_s =
            self.core.rules().find_stuck_job(clock::now()).map_or(0, |stuck| stuck.waited_ns / 1_000_000_000);
        let help = "Longest wait beside idle cores that no rule and no other job explains";
        write_metric_family(text, "idle_wait_seconds", help, "", [("", waited_s)]);
        let failures = [("alarm", self.alarms.runner.failures()), ("mail", self.mails.runner.failures())];
        write_metric_family(
            text,
            "command_failures_total",
            "Failed runs of the site's commands",
            "command",
            failures,
        );
    }
}
