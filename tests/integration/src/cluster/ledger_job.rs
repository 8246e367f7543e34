//! Runs jobs of the kernel `ledger` on a cluster, and checks their results.

use super::TestCluster;
use super::query::field;
use crate::fixtures::linked_fixture;
use crate::hosts::HostProcess;
use crate::ledger::Ledger;
use crate::wait::within;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// A job of equal subtasks whose results are merged into a file.
#[derive(Clone, Debug)]
pub struct LedgerJob {
    /// The job's name, also used for its files in the shared directory.
    pub name: String,
    pub subtasks: u32,
    pub steps: u64,
    pub step_us: u64,
    pub options: String,
}

impl LedgerJob {
    /// Describes a job of `subtasks` subtasks, each with `steps` steps of 5 ms.
    #[must_use]
    pub fn new(name: &str, subtasks: u32, steps: u64) -> Self {
        Self { name: name.to_owned(), subtasks, steps, step_us: 5000, options: String::new() }
    }

    #[must_use]
    pub fn merged_path(&self, cluster: &TestCluster) -> PathBuf {
        cluster.net.shared_dir().join(format!("{}.merged", self.name))
    }

    /// Starts dcrun for the job on a host.
    pub fn start(&self, cluster: &TestCluster, index: usize, options: &str) -> HostProcess {
        let list = cluster.net.shared_dir().join(format!("{}.list", self.name));
        fs::write(&list, Ledger::subtask_list(self.subtasks)).unwrap();
        let merged = self.merged_path(cluster);
        cluster
            .command(index, "dcrun")
            .args(options)
            .args(&self.options)
            .args(&format!(
                "-J {} --subtasks {} --merge concat:{}",
                self.name,
                list.display(),
                merged.display()
            ))
            .arg(linked_fixture("ledger"))
            .env("STEPS", self.steps.to_string())
            .env("STEP_US", self.step_us.to_string())
            .start()
    }

    /// Waits until dcrun has exited with status 0, and checks the merged file.
    #[track_caller]
    pub fn assert_completes(&self, cluster: &TestCluster, dcrun: HostProcess) {
        let limit = Duration::from_secs(120);
        let Some(code) = dcrun.wait_timeout(limit) else {
            panic!("{} has not ended\n{}\n{}", self.name, dcrun.diagnostics(), cluster.daemon_logs())
        };
        assert!(
            code == 0,
            "{} ended with {code}\n{}\n{}",
            self.name,
            dcrun.diagnostics(),
            cluster.daemon_logs()
        );
        self.assert_merged(cluster);
    }

    /// Checks that the merged file has every subtask's result exactly once, and correct.
    #[track_caller]
    pub fn assert_merged(&self, cluster: &TestCluster) {
        let merged = fs::read_to_string(self.merged_path(cluster)).unwrap_or_default();
        let errors = Ledger::merged_file_errors(&merged, self.subtasks, |_| self.steps);
        assert!(errors.is_empty(), "{}: {}", self.name, errors.join("\n"));
    }
}

impl TestCluster {
    /// Waits until all jobs, at least `count`, have ended; returns those that did not end as `completed`.
    #[track_caller]
    pub fn wait_for_all_jobs(&self, count: usize, limit: Duration) -> Vec<serde_json::Value> {
        let is_over = |job: &serde_json::Value| !job["status"].is_null();
        let all = within(limit, || {
            let jobs = self.jobs()?;
            (jobs.len() >= count && jobs.iter().all(is_over)).then_some(jobs)
        });
        let Some(jobs) = all else {
            let left = self.jobs().unwrap_or_default().into_iter().filter(|job| !is_over(job));
            let journal = self.journal();
            let with_records = |job: serde_json::Value| {
                let is_its = |row: &&serde_json::Value| {
                    row["fields"]["job"] == job["id"] || row["fields"]["allocation"] == job["id"]
                };
                let records: String = journal.iter().filter(is_its).map(|row| format!("{row}\n")).collect();
                format!("{job}\n{records}")
            };
            let left: String = left.map(with_records).collect();
            panic!("not all of {count} jobs end:\n{left}{}", self.daemon_logs())
        };
        jobs.into_iter().filter(|job| field(job, "state") != "completed").collect()
    }

    /// Returns the journal's records about the named job and the daemons' logs, for failure messages.
    #[must_use]
    pub fn job_diagnostics(&self, name: &str) -> String {
        let jobs = self.jobs().unwrap_or_default();
        let Some(job) = jobs.iter().find(|job| field(job, "name") == name) else { return self.daemon_logs() };
        let journal = self.journal();
        let ours = journal.iter().filter(|row| row["fields"]["job"] == job["id"] || row["name"] == "epoch");
        let lines: String = ours.map(|row| format!("{row}\n")).collect();
        format!("{job}\n{lines}{}", self.daemon_logs())
    }
}
