//! The control groups of ssh logins, one for each job that has had a login. Each has an empty file in dcd's state
//! directory, `logins/JOB.RUN.UID.UUID`, so that the next dcd ends it with its job.

use crate::daemon::facts::parse_uuid;
use dc_exec::{DeviceAccess, LoginLimits};
use dc_host::cgroup::script::ScriptCgroup;
use dc_model::JobUuid;
use dc_model::cluster::node_jobs::JobOnNode;
use dc_model::slurm::job_id;
use dc_model::wire::{EnforcedLimits, StarterHost};
use dc_starter::client::dc_exec_client::{DcExecClient, UserJob};
use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::{info, warn};

const RANDOM_UUID_PATH: &str = "/proc/sys/kernel/random/uuid";
/// The delay before logins that did not end are killed again; it doubles up to the next constant.
const END_RETRY_DELAY: Duration = Duration::from_millis(100);
const END_RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// One run of a job, or of an array's task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobRunKey {
    /// The job's number, or the long id of a task.
    id: u64,
    run: u32,
    uid: u32,
}

impl JobRunKey {
    pub fn of(job: &JobOnNode) -> Self {
        Self { id: job_id(job.id, job.task), run: job.run, uid: job.uid }
    }

    fn file_name(self, group: JobUuid) -> String {
        format!("{}.{}.{}.{group}", self.id, self.run, self.uid)
    }

    fn parse_file_name(name: &str) -> Option<(Self, JobUuid)> {
        let [id, run, uid, group] = name.split('.').collect::<Vec<_>>()[..] else { return None };
        let key = Self { id: id.parse().ok()?, run: run.parse().ok()?, uid: uid.parse().ok()? };
        Some((key, JobUuid(parse_uuid(group)?)))
    }
}

#[derive(Debug)]
struct LoginGroup {
    uuid: JobUuid,
    /// The limits that dc-exec was last asked to set.
    limits: Option<LoginLimits>,
}

#[derive(Debug)]
pub struct LoginGroups {
    exec: DcExecClient,
    dir: PathBuf,
    jobs_dir: PathBuf,
    by_job: BTreeMap<JobRunKey, LoginGroup>,
}

impl LoginGroups {
    /// Finds the groups that an earlier dcd has made.
    pub fn recover(exec: DcExecClient, state: &Path, jobs_dir: &Path) -> Self {
        let (dir, jobs_dir) = (state.join("logins"), jobs_dir.to_owned());
        let mut groups = Self { exec, dir, jobs_dir, by_job: BTreeMap::new() };
        for entry in fs::read_dir(&groups.dir).into_iter().flatten().flatten() {
            if let Some((key, uuid)) = entry.file_name().to_str().and_then(JobRunKey::parse_file_name)
                && let Some(other) = groups.by_job.insert(key, LoginGroup { uuid, limits: None })
            {
                // The job has left the node and come back, and one of its groups was being ended.
                groups.end(key, other.uuid);
            }
        }
        groups
    }

    pub fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }

    /// Makes the group for a login to this job, unless it exists, and returns its UUID.
    pub fn prepare(&mut self, job: &JobOnNode, host: &StarterHost) -> Result<JobUuid, Box<dyn Error>> {
        let (key, limits) = (JobRunKey::of(job), login_limits(job, host, &self.jobs_dir));
        let uuid = match self.by_job.get(&key) {
            Some(group) => group.uuid,
            None => {
                let random = fs::read_to_string(RANDOM_UUID_PATH)?;
                let uuid = JobUuid(parse_uuid(&random).ok_or("the kernel gives no UUID")?);
                // Not synced: a crash of the host that loses the file also ends the logins.
                fs::create_dir_all(&self.dir)?;
                fs::write(self.dir.join(key.file_name(uuid)), "")?;
                uuid
            }
        };
        let prepared = self.exec.prepare_logins(UserJob { job: uuid, uid: job.uid }, &limits);
        self.by_job.insert(key, LoginGroup { uuid, limits: Some(limits) });
        Ok(prepared.map(|()| uuid)?)
    }

    /// Ends the logins of jobs that are not among these, and follows changes of what the others have.
    pub fn update(&mut self, jobs: &[JobOnNode], host: &StarterHost) {
        for key in self.by_job.keys().copied().collect::<Vec<_>>() {
            let Some(job) = jobs.iter().find(|job| JobRunKey::of(job) == key) else {
                self.by_job.remove(&key).into_iter().for_each(|group| self.end(key, group.uuid));
                continue;
            };
            if self.by_job[&key].limits != Some(login_limits(job, host, &self.jobs_dir))
                && let Err(error) = self.prepare(job, host)
            {
                warn!(id = key.id, "cannot change the limits of the job's ssh logins: {error}");
            }
        }
    }

    /// Kills a job's logins in a thread of its own, because a process may take long to die.
    fn end(&self, key: JobRunKey, uuid: JobUuid) {
        info!(id = key.id, "ends the job's ssh logins");
        let (exec, file) = (self.exec.clone(), self.dir.join(key.file_name(uuid)));
        let end = move || {
            let mut delay = END_RETRY_DELAY;
            while let Err(error) = exec.end_logins(UserJob { job: uuid, uid: key.uid }) {
                warn!(id = key.id, "the job's ssh logins do not end: {error}");
                std::thread::sleep(delay);
                delay = END_RETRY_DELAY_MAX.min(delay * 2);
            }
            let _ = fs::remove_file(&file);
        };
        if std::thread::Builder::new().name("logout".to_owned()).spawn(end.clone()).is_err() {
            end();
        }
    }
}

/// The limits that the node enforces for the job's own processes.
fn login_limits(job: &JobOnNode, host: &StarterHost, jobs_dir: &Path) -> LoginLimits {
    let enforced = host.enforced;
    let script = job.script_memory.filter(|it| it.bytes > 0 && enforced.memory);
    let files = host.gpu_file_access(&job.gpus).into_iter().filter(|_| enforced != EnforcedLimits::default());
    LoginLimits {
        cpus: if enforced.cores { job.cpus.to_string() } else { String::new() },
        devices: files
            .map(|((major, minor), is_allowed)| DeviceAccess { is_allowed, major, minor })
            .collect(),
        script: script.map(|it| ScriptCgroup::new(it, &jobs_dir.join(it.script.to_string())).name),
        mem_bytes: script.map_or(if enforced.memory { job.mem_bytes } else { 0 }, |it| it.bytes),
    }
}
