//! The finished steps of a batch script of a real Slurm. They are kept in the user's state directory, which the next node
//! sees if the home directory is shared.

use super::calls::open_and_lock;
use crate::process_env::ProcessEnv;
use dc_client::history::state_directory;
use dc_model::cluster::script_run::DoneStep;
use dc_sys::hash::hash64;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A job's record is removed when no run has used it for this long. Nothing tells dc of the job's end.
const KEEP_TIME: Duration = Duration::from_secs(180 * 24 * 3600);
const RUN_FILE: &str = "run";
const DONE_FILE: &str = "done";
const CALLS_FILE: &str = "calls";

#[derive(Debug)]
pub(crate) struct SlurmJobRecord {
    directory: PathBuf,
}

impl SlurmJobRecord {
    /// Opens the record for this run of the script. `None` outside a script of Slurm.
    pub(crate) fn open(at: &ProcessEnv) -> io::Result<Option<Self>> {
        let text = |name: &str| at.var(name).and_then(OsStr::to_str).unwrap_or_default();
        let is_in_script = dc_cli::slurm::is_in_real_slurm_job()
            && at.var("SLURM_STEP_ID").is_none()
            && at.var("DC_JOB_UUID").is_none();
        if !is_in_script {
            return Ok(None);
        }
        let state = state_directory(|name| at.var(name).map(OsStr::to_owned));
        let records = state.ok_or_else(|| io::Error::other("HOME is not set"))?.join("slurm-steps");
        let job = ["SLURM_CLUSTER_NAME", "SLURM_JOB_ID", "SLURM_ARRAY_TASK_ID", "SLURM_SUBMIT_DIR"].map(text);
        let record = Self { directory: records.join(format!("{:016x}", hash64(job.join("\n").as_bytes()))) };
        fs::create_dir_all(&record.directory)?;
        let restarts = text("SLURM_RESTART_COUNT").parse().unwrap_or(0);
        let process = format!("{} {}", text("SLURMD_NODENAME"), text("SLURM_TASK_PID"));
        if record.begin_run(restarts, &process)? {
            remove_old_records(&records);
        }
        Ok(Some(record))
    }

    /// Notes the run that this process is in, and returns whether it is a new one.
    fn begin_run(&self, restarts: u32, process: &str) -> io::Result<bool> {
        let mut file = open_and_lock(&self.directory.join(RUN_FILE))?;
        let mut last_run = String::new();
        file.read_to_string(&mut last_run)?;
        let run = format!("{restarts} {process}");
        if run == last_run {
            return Ok(false);
        }
        let last_restarts = last_run.split(' ').next().and_then(|count| count.parse::<u32>().ok());
        if last_restarts.is_none_or(|last| last >= restarts) {
            // The record is that of another job with the same number.
            File::create(self.directory.join(DONE_FILE))?.sync_all()?;
        }
        File::create(self.calls_log())?;
        file.set_len(0)?;
        file.write_all(run.as_bytes())?;
        file.sync_all()?;
        // Any of the directories up to the state directory may be new.
        for directory in self.directory.ancestors().take(3) {
            File::open(directory)?.sync_all()?;
        }
        Ok(true)
    }

    pub(crate) fn calls_log(&self) -> PathBuf {
        self.directory.join(CALLS_FILE)
    }

    /// The details of the finished steps of a command.
    pub(crate) fn done_steps(&self, command: u64) -> io::Result<Vec<String>> {
        let mut text = String::new();
        open_and_lock(&self.directory.join(DONE_FILE))?.read_to_string(&mut text)?;
        let prefix = format!("{command:016x} ");
        let details = text.lines().filter_map(|line| line.strip_prefix(&prefix)?.strip_suffix('.'));
        Ok(details.map(str::to_owned).collect())
    }

    pub(crate) fn add_done_step(&self, step: &DoneStep) -> io::Result<()> {
        let mut file = open_and_lock(&self.directory.join(DONE_FILE))?;
        // A line that a crash has cut short lacks its period, and does not run into the next.
        file.write_all(format!("\n{:016x} {}.", step.command, step.details).as_bytes())?;
        file.sync_all()
    }
}

fn remove_old_records(records: &Path) {
    for entry in records.read_dir().into_iter().flatten().flatten() {
        let used = entry.path().join(RUN_FILE).metadata().and_then(|run| run.modified());
        if used.is_ok_and(|used| used.elapsed().is_ok_and(|age| age > KEEP_TIME)) {
            // A record that stays does no harm.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
