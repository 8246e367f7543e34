//! Compares the ledger of a run under faults with the jobs' states, accounting and output.

use crate::faults::{FaultHistory, MixedJob, MixedJobKind, NodeAbsence, TASKS};
use crate::site::LEASE_MS;
use crate::{read, results};
use dc_integration::cluster::field;
use dc_integration::ledger::LedgerEntry;
use dc_integration::{DEADLINE, Ledger, TestCluster};
use serde_json::Value;
use std::ops::Range;

const RECONNECT_DELAY_MAX_NS: u64 = 5_000_000_000;
const LEASE_NS: u64 = LEASE_MS * 1_000_000;

macro_rules! ensure {
    ($holds:expr, $($why:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($why)+));
        }
    };
}

pub struct LedgerAudit<'a> {
    cluster: &'a TestCluster,
    absences: &'a [NodeAbsence],
    double_restarts: &'a [Range<u64>],
    entries: Vec<LedgerEntry>,
    accounting_rows: Vec<Value>,
}

impl<'a> LedgerAudit<'a> {
    pub fn new(cluster: &'a TestCluster, history: &'a FaultHistory) -> Self {
        let (mut entries, jobs) = (cluster.ledger.entries(), cluster.jobs().unwrap());
        // The kernel in C logs its job's UUID, scripts log names.
        for entry in &mut entries {
            if let Some(job) = jobs.iter().find(|job| job["uuid"] == entry.job) {
                entry.job = field(job, "name");
            }
        }
        let FaultHistory { absences, double_restarts } = history;
        Self {
            cluster,
            absences,
            double_restarts,
            entries,
            accounting_rows: cluster.accounting_rows().unwrap(),
        }
    }

    /// Panics with all violations; otherwise returns counts of what happened.
    pub fn check(&self, jobs: &[MixedJob]) -> String {
        let mut wrongs = dc_integration::ledger::violations(&self.entries);
        let journal = self.cluster.journal();
        for job in jobs {
            let Err(why) = self.check_job(job) else { continue };
            let name = job.name.as_str();
            let entries = self.entries.iter().filter(|entry| entry.job.split('-').next() == Some(name));
            let entries: String = entries.map(|entry| format!("  {entry:?}\n")).collect();
            let family =
                self.accounting_rows.iter().filter(|row| row["id"] == job.id || row["parent"] == job.id);
            let ids: Vec<&Value> = family.map(|row| &row["id"]).collect();
            let records = journal.iter().filter(|row| ids.contains(&&row["fields"]["job"]));
            let records: String = records.map(|row| format!("  {row}\n")).collect();
            let out = read(self.cluster, &format!("{name}.0.out"));
            wrongs.push(format!(
                "{name}: {why}\n  {}\n  {out:?}\n{entries}{records}",
                self.accounting_row(name)
            ));
        }
        let preemptions: usize = jobs.iter().map(|job| self.preemptions(&job.name)).sum();
        // The signal may come between a script's last line and its exit, but only within microseconds.
        let finished = self.entries.iter().filter(|run| self.has_finished_and_was_preempted(run));
        let finished: Vec<_> = finished.map(|run| format!("preempted after its end: {run:?}")).collect();
        if finished.len() > 1 + preemptions / 200 {
            wrongs.extend(finished);
        }
        assert!(wrongs.is_empty(), "{}", wrongs.join("\n"));
        let is_repeated = |entry: &&LedgerEntry| self.runs(&entry.job, entry.subtask).last() != Some(entry);
        let repeated: Vec<_> = self.entries.iter().filter(is_repeated).collect();
        format!(
            "{} absences of nodes, {} processes, {} repeated, {} of these had finished, {} node failures, {preemptions} preemptions, {} scripts stopped for a lost step",
            self.absences.len(),
            self.entries.len(),
            repeated.len(),
            repeated.iter().filter(|entry| entry.has_ended).count(),
            self.accounting_rows.iter().filter(|row| row["state"] == "node-failed").count(),
            jobs.iter()
                .filter(|job| read(self.cluster, &format!("{}.0.out", job.name)).contains("step has lost"))
                .count(),
        )
    }

    fn accounting_row(&self, name: &str) -> &Value {
        let rows: Vec<_> =
            self.accounting_rows.iter().filter(|row| row["name"] == name && row["tasks"].is_null()).collect();
        assert_eq!(rows.len(), 1, "{name} in the books: {rows:?}");
        rows[0]
    }

    /// The preemptions of the job with this name; none for a step.
    fn preemptions(&self, name: &str) -> usize {
        let row = self.accounting_rows.iter().find(|row| row["name"] == name && row["tasks"].is_null());
        row.and_then(|row| row["preemptions"].as_u64()).unwrap_or(0) as usize
    }

    fn has_finished_and_was_preempted(&self, run: &LedgerEntry) -> bool {
        // A script that ignores its steps' statuses also reaches its end when the preemption has stopped one of them.
        let has_all_steps_work = || {
            let nodes = read(self.cluster, &format!("{}.{}.nodes", run.job, run.attempt)).lines().count();
            let steps = format!("{}-step{}-", run.job, run.attempt);
            self.entries.iter().filter(|task| task.job.starts_with(&steps) && task.has_ended).count()
                == 2 * nodes
        };
        run.has_ended
            && self.preemptions(&run.job) > 0
            && has_all_steps_work()
            && self.runs(&run.job, run.subtask).last() != Some(&run)
            && !self.was_node_absent(run, u64::MAX)
    }

    fn runs(&self, name: &str, task: u32) -> Vec<&LedgerEntry> {
        self.entries.iter().filter(|entry| entry.job == name && entry.subtask == task).collect()
    }

    /// The first absence of a run's node that may have cut it short, or kept its end from the scheduler.
    fn absence_of(&self, run: &LedgerEntry) -> Option<&NodeAbsence> {
        let absence = self.absences.iter().find(|it| it.host == run.host && run.start_ns < it.to_ns)?;
        (!run.has_ended || absence.from_ns < run.alive_ns + LEASE_NS).then_some(absence)
    }

    /// Whether a fault before `until_ns` explains the repetition of a run.
    fn was_node_absent(&self, run: &LedgerEntry, until_ns: u64) -> bool {
        let nodes = read(self.cluster, &format!("{}.{}.nodes", run.job, run.attempt));
        // A result is lost if its node and that node's partner are both away.
        let has_result = run.digest.is_some() || run.job.contains("-step");
        // A script writes no sign of life while it waits for a step.
        let steps = format!("{}-step{}-", run.job, run.attempt);
        let tasks = self.entries.iter().filter(|task| task.job.starts_with(&steps));
        let alive_ns = tasks.map(|task| task.alive_ns).fold(run.alive_ns, u64::max);
        let is_cause = |it: &&NodeAbsence| match it.host == run.host {
            true => has_result && run.start_ns < it.to_ns,
            // A script's nodes are fixed at its launch, which may be seconds before its first line.
            false => {
                nodes.lines().any(|node| node == it.host)
                    && it.from_ns < alive_ns + LEASE_NS
                    && run.start_ns < it.to_ns + LEASE_NS
            }
        };
        let mut causes = self.absences.iter().filter(is_cause);
        self.absence_of(run).into_iter().chain(causes.next()).any(|it| it.from_ns < until_ns)
    }

    /// Whether a script was stopped because two restarts of the scheduler, over more than two leases, left it unknown
    /// whether a launch of its step had arrived.
    fn was_launch_in_doubt(&self, run: &LedgerEntry, next: &LedgerEntry) -> bool {
        let out = read(self.cluster, &format!("{}.0.out", run.job));
        let is_cause = |restarts: &Range<u64>| {
            run.start_ns + 2 * LEASE_NS < restarts.end && restarts.start < next.start_ns
        };
        out.contains("step has lost")
            && !self.have_all_step_tasks_begun(run)
            && self.double_restarts.iter().any(is_cause)
    }

    fn have_all_step_tasks_begun(&self, run: &LedgerEntry) -> bool {
        let nodes = read(self.cluster, &format!("{}.{}.nodes", run.job, run.attempt)).lines().count();
        let steps = format!("{}-step{}-", run.job, run.attempt);
        self.entries.iter().filter(|task| task.job.starts_with(&steps)).count() == 2 * nodes
    }

    fn check_job(&self, job: &MixedJob) -> Result<(), String> {
        let (name, row) = (job.name.as_str(), self.accounting_row(&job.name));
        let runs = self.runs(name, 0);
        let lived_ms = (Ledger::now_ns() - job.at_ns) / 1_000_000;
        ensure!(row["elapsed_ms"].as_u64() <= Some(lived_ms), "charged for more than its {lived_ms} ms");
        match &job.kind {
            MixedJobKind::Script(status) => self.check_script(name, 1, *status),
            MixedJobKind::Array => self.check_script(name, TASKS, 0),
            MixedJobKind::NoRequeue => {
                ensure!(runs.len() <= 1, "began twice in spite of --no-requeue");
                if row["state"] == "preempted" && self.preemptions(name) == 1 {
                    return Ok(());
                }
                if row["state"] != "node-failed" {
                    return self.check_script(name, 1, 0);
                }
                let ended_ns = job.at_ns
                    + (row["ended_ms"].as_u64().unwrap() - row["submitted_ms"].as_u64().unwrap()) * 1_000_000;
                let is_cause = |it: &NodeAbsence| {
                    row["nodelist"] == it.host && (it.from_ns..it.to_ns + LEASE_NS).contains(&ended_ns)
                };
                ensure!(self.absences.iter().any(is_cause), "a node failure, but its node was there");
                Ok(())
            }
            MixedJobKind::After(other) if self.accounting_row(other)["status"] != 0 => {
                ensure!(runs.is_empty() && row["status"] == 125, "released although {other} has failed");
                Ok(())
            }
            MixedJobKind::After(other) => {
                self.check_script(name, 1, 0)?;
                ensure!(self.is_over(other, runs[0].start_ns), "began before the end of {other}");
                Ok(())
            }
            MixedJobKind::Step => {
                self.check_script(name, 1, 0)?;
                let step = |run: &LedgerEntry| format!("{name}-step{}", run.attempt);
                for pair in runs.windows(2) {
                    ensure!(
                        self.is_over(&step(pair[0]), pair[1].start_ns),
                        "a rerun beside the earlier run's step"
                    );
                }
                let last = step(runs[runs.len() - 1]);
                let merged = read(self.cluster, &format!("{name}-step.merged"));
                ensure!(merged == results(&last, 0..2), "its step has merged {merged:?}");
                (0..2).try_for_each(|rank| self.check_repeats(&self.runs(&last, rank)))
            }
            MixedJobKind::SlurmSteps(tasks) => {
                self.check_script(name, 1, 0)?;
                let steps =
                    |run: &LedgerEntry| [1, 2].map(|step| format!("{name}-step{}-{step}", run.attempt));
                for pair in runs.windows(2) {
                    let are_over = steps(pair[0]).iter().all(|step| self.is_over(step, pair[1].start_ns));
                    ensure!(are_over, "a rerun beside the earlier run's step");
                }
                for step in steps(runs[runs.len() - 1]) {
                    for task in 0..*tasks {
                        let has_run_once = matches!(self.runs(&step, task)[..], [run] if run.has_ended);
                        ensure!(has_run_once, "completed without task {task} of {step}");
                    }
                }
                Ok(())
            }
            MixedJobKind::Dcrun(job, dcrun) => {
                let status = dcrun.wait_timeout(DEADLINE);
                let wanted = if self.has_missed_output(name, &dcrun.stderr_text()) { 125 } else { 0 };
                ensure!(status == Some(wanted) && row["state"] == "completed", "{}", dcrun.diagnostics());
                let merged = read(self.cluster, &format!("{name}.merged"));
                let wrongs = Ledger::merged_file_errors(&merged, TASKS, |_| job.steps);
                ensure!(wrongs.is_empty(), "{wrongs:?}");
                (0..TASKS).try_for_each(|subtask| self.check_repeats(&self.runs(name, subtask)))
            }
        }
    }

    /// Whether a dcrun names a node that was lost with its ranks' output. A dcrun that waits to reconnect to the
    /// scheduler does not know where ranks start, so it cannot fetch their output in time.
    fn has_missed_output(&self, name: &str, stderr: &str) -> bool {
        let is_named = |run: &LedgerEntry| {
            let start = format!("dcrun: output of ranks on {} (", run.host);
            stderr.lines().any(|line| line.starts_with(&start) && line.ends_with("the node is lost"))
        };
        let was_lost_soon = |run: &LedgerEntry| {
            let starts_by_ns = run.alive_ns + RECONNECT_DELAY_MAX_NS;
            let mut absences = self.absences.iter().filter(|absence| absence.host == run.host);
            absences.any(|absence| run.start_ns < absence.to_ns && absence.from_ns < starts_by_ns)
        };
        stderr.contains("reconnected to the scheduler")
            && self.entries.iter().any(|run| run.job == name && is_named(run) && was_lost_soon(run))
    }

    fn is_over(&self, name: &str, at_ns: u64) -> bool {
        self.entries.iter().all(|entry| entry.job != name || entry.alive_ns <= at_ns)
    }

    /// Checks that the last run of a task finished, and that each earlier one lost a node or a launch, or was preempted.
    fn check_repeats(&self, runs: &[&LedgerEntry]) -> Result<(), String> {
        ensure!(runs.last().is_some_and(|run| run.has_ended), "its last run has not finished");
        let mut unexplained = runs.windows(2).filter(|pair| {
            !self.was_node_absent(pair[0], pair[1].start_ns) && !self.was_launch_in_doubt(pair[0], pair[1])
        });
        if let Some(pair) = unexplained.nth(self.preemptions(&runs[0].job)) {
            return Err(format!("repeated although its node was there: {:?}", pair[0]));
        }
        Ok(())
    }

    fn check_script(&self, name: &str, tasks: u32, status: u64) -> Result<(), String> {
        let (row, state) = (self.accounting_row(name), if status == 0 { "completed" } else { "failed" });
        ensure!(row["status"] == status && row["state"] == state, "has not {state} with status {status}");
        // An attempt may be lost between its launch and its first line in the ledger.
        let (mut least, mut most) = (0, 0);
        for task in 0..tasks {
            let runs = self.runs(name, task);
            self.check_repeats(&runs)?;
            for pair in runs.windows(2) {
                let (run, next) = (pair[0], pair[1]);
                // A node reports its ended attempts before it gets work: the next attempt must have been launched
                // before that.
                let is_late = |it: &NodeAbsence| next.host == run.host || next.start_ns > it.to_ns + LEASE_NS;
                let was_known = self.absence_of(run).is_some_and(|it| it.exited.contains(run) && is_late(it));
                let has_steps = !read(self.cluster, &format!("{name}.{}.nodes", run.attempt)).is_empty();
                ensure!(
                    !was_known || has_steps || next.attempt > run.attempt + 1,
                    "repeated after its node was back: {run:?}"
                );
            }
            let reruns = runs.len() - 1..=runs[runs.len() - 1].attempt as usize - 1;
            let out = read(self.cluster, &format!("{name}.{task}.out"));
            let named = out.lines().filter(|line| line.contains("rerun")).count();
            ensure!(reruns.contains(&named), "{named} of {reruns:?} reruns are named in {out:?}");
            ensure!(out.ends_with(&results(name, [task])), "no result at the end of {out:?}");
            (least, most) = (least + named, most + reruns.end());
        }
        let counted = row["restarts"].as_u64().unwrap() as usize;
        ensure!((least..=most).contains(&counted), "{counted} of {least} to {most} reruns are counted");
        Ok(())
    }
}
