//! A job's directory on this node, and the operations on it: done by this process if the job belongs to its
//! own user, or by `dc-exec` if dcd runs as a user of its own. Both ways behave the same. Everything except
//! [`NodeJobDir::new`] may block.

use super::connect::{StarterConnectError, connect_socket};
use super::dc_exec_client::{DcExecClient, DcExecClientError, UserJob};
use super::gpus::GpuAccessController;
use super::start::{PendingStarter, StarterStartError};
use super::sweep_helper::SweepVictims;
use super::{StarterLiveness, clean_up_dead_starter, starter_liveness, sweep_helper};
use dc_exec::Stage;

use dc_host::sweep::kill_job_processes_in;
use dc_model::wire::StarterHost;
use dc_model::{Attempt, JobUuid, SubtaskId};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for a helper process that dc-exec runs as the job's user. Starting or checking a starter takes milliseconds;
/// killing all of a job takes seconds.
const HELPER_TIMEOUT_MS: u16 = 30_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeJobDir {
    job: JobUuid,
    dir: PathBuf,
    privileged: Option<(DcExecClient, UserJob)>,
}

/// The jobs' directories of this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeJobDirs {
    jobs: PathBuf,
    exec: Option<DcExecClient>,
}

impl NodeJobDirs {
    /// Creates the handle. `jobs` is the parent of all job directories; `exec` is set if dc-exec is needed.
    #[must_use]
    pub fn new(jobs: &Path, exec: Option<&DcExecClient>) -> Self {
        Self { jobs: jobs.to_owned(), exec: exec.cloned() }
    }

    /// The existing directory of a job.
    pub fn open(&self, job: JobUuid) -> io::Result<NodeJobDir> {
        NodeJobDir::from_existing(job, self.jobs.join(job.to_string()), self.exec.as_ref())
    }
}

impl NodeJobDir {
    /// The directory of a job; `exec`, with the job's user, is set if dc-exec is needed.
    #[must_use]
    pub fn new(job: JobUuid, dir: PathBuf, exec: Option<(&DcExecClient, u32)>) -> Self {
        let privileged = exec.map(|(exec, uid)| (exec.clone(), UserJob { job, uid }));
        Self { job, dir, privileged }
    }

    /// Opens an existing directory, whose owner is the job's user. A directory that still belongs to root is an empty
    /// one, left by a crash before it was handed to the user.
    ///
    /// # Errors
    /// When the directory does not exist; also ENOENT if dc-exec creates the directories and it still belongs to root.
    pub fn from_existing(job: JobUuid, dir: PathBuf, exec: Option<&DcExecClient>) -> io::Result<Self> {
        let stat = std::fs::symlink_metadata(&dir)?;
        if exec.is_some() && stat.uid() == 0 {
            return Err(Errno::ENOENT.into());
        }
        Ok(Self::new(job, dir, exec.map(|exec| (exec, stat.uid()))))
    }

    #[must_use]
    pub fn job(&self) -> JobUuid {
        self.job
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether the job belongs to another user, so that each operation goes through dc-exec and takes some
    /// milliseconds.
    #[must_use]
    pub fn belongs_to_other_user(&self) -> bool {
        self.privileged.is_some()
    }

    /// Creates the controller of the job's GPUs, if the host has any.
    #[must_use]
    pub fn gpu_access_controller(&self, host: StarterHost) -> Option<GpuAccessController> {
        if host.gpus.is_empty() {
            None
        } else {
            Some(GpuAccessController::new(self.privileged.clone(), self.dir.clone(), host))
        }
    }

    /// Creates another user's directory and starts the starter in it. `None` if the job is this user's own.
    pub fn start_as_user(
        &self,
        first_lease: Duration,
        options: &dc_exec::StartOptions,
    ) -> Option<Result<(), StarterStartError>> {
        let (exec, of) = self.privileged.as_ref()?;

        let started = PendingStarter::spawn_with(|output| {
            // The starter has no proof of identity yet, so that there is no digest to compare.
            exec.start(*of, [0; 32], first_lease, options, output).map_err(StarterStartError::from)
        });
        Some(started.and_then(|starting| self.with_timeout(exec, *of, starting).wait()))
    }

    pub fn connect(&self) -> Result<OwnedFd, StarterConnectError> {
        let Some((exec, of)) = &self.privileged else { return connect_socket(&self.dir) };
        let dir = || self.dir.to_string_lossy().escape_debug().to_string();
        match exec.connect(*of) {
            Ok(stream) => Ok(stream.into()),
            Err(DcExecClientError::WrongOwner { found, .. }) => {
                Err(StarterConnectError::WrongOwner { dir: dir(), uid: found })
            }
            Err(DcExecClientError::Refused { stage: Stage::Connect | Stage::Directory, errno, .. })
                if [Errno::ENOENT, Errno::ECONNREFUSED, Errno::EAGAIN, Errno::UnknownErrno]
                    .contains(&Errno::from_raw(errno)) =>
            {
                // A starter takes its lock before it listens.
                match self.liveness() {
                    Ok(StarterLiveness::Alive) => Err(StarterConnectError::NotReady { dir: dir() }),
                    Ok(_) => Err(StarterConnectError::Dead { dir: dir() }),
                    Err(error) => Err(StarterConnectError::Exec { dir: dir(), why: error.to_string() }),
                }
            }
            Err(error) => Err(StarterConnectError::Exec { dir: dir(), why: error.to_string() }),
        }
    }

    /// Checks whether the job's starter is alive, dead or absent.
    pub fn liveness(&self) -> io::Result<StarterLiveness> {
        match &self.privileged {
            None => starter_liveness(&self.dir),
            Some((exec, of)) => self.run_sweep_helper(exec, *of, SweepVictims::Nothing),
        }
    }

    /// Kills the processes that a dead starter left; with `by_force` also a live starter. Returns the starter's
    /// liveness afterwards.
    pub fn clean_up(&self, by_force: bool) -> io::Result<StarterLiveness> {
        let Some((exec, of)) = &self.privileged else {
            if by_force && starter_liveness(&self.dir)? == StarterLiveness::Alive {
                kill_job_processes_in(self.job, &self.dir)?;
            }
            clean_up_dead_starter(self.job, &self.dir)?;
            return starter_liveness(&self.dir);
        };
        let found = self.run_sweep_helper(exec, *of, SweepVictims::Nothing)?;
        if found == StarterLiveness::Absent || found == StarterLiveness::Alive && !by_force {
            return Ok(found);
        }
        // Processes that have cleared their environment are found by the control group, if there is one;
        // fails if there is none.
        let _ = exec.kill(*of, nix::libc::SIGKILL, None);
        self.run_sweep_helper(exec, *of, SweepVictims::Job)
    }

    /// Kills one attempt in the place of its starter. Returns whether it had processes.
    pub fn kill_attempt(&self, subtask: SubtaskId, attempt: Attempt) -> io::Result<bool> {
        let victims = SweepVictims::Attempt(subtask, attempt);
        let found = match &self.privileged {
            Some((exec, of)) => self.run_sweep_helper(exec, *of, victims)?,
            None => sweep_helper::check_or_kill(&self.dir, self.job, victims)?,
        };
        Ok(found == StarterLiveness::Dead)
    }

    fn run_sweep_helper(
        &self,
        exec: &DcExecClient,
        of: UserJob,
        victims: SweepVictims,
    ) -> io::Result<StarterLiveness> {
        let other = |error: StarterStartError| io::Error::other(error.to_string());
        let mut is_there = true;
        let started = PendingStarter::spawn_with(|output| match exec.sweep(of, victims, output)? {
            Some(pid) => Ok(pid),
            None => {
                is_there = false;
                Err(StarterStartError::Ended { how: "no directory".to_owned(), stderr: String::new() })
            }
        });
        match started {
            Err(_) if !is_there => Ok(StarterLiveness::Absent),
            Err(error) => Err(other(error)),
            Ok(starting) => self
                .with_timeout(exec, of, starting)
                .wait_and_map_status(sweep_helper::liveness_from_status)
                .map_err(other),
        }
    }

    /// Terminates a helper that times out: it runs as the user, who may have stopped it. SIGKILL is avoided, because it
    /// would also hit the job's cgroup.
    fn with_timeout(&self, exec: &DcExecClient, of: UserJob, starting: PendingStarter) -> PendingStarter {
        starting.terminate_after(HELPER_TIMEOUT_MS, |process| {
            tracing::warn!(dir = %self.dir.display(), "a helper process of user {} has timed out: terminating it", of.uid);
            for signal in [nix::libc::SIGTERM, nix::libc::SIGCONT] {
                let _ = exec.kill(of, signal, Some(process));
            }
        })
    }

    /// Removes the job's private /tmp and the like, if the node gives it any.
    pub fn clear_private_dirs(&self) -> Result<(), DcExecClientError> {
        if let Some((exec, of)) = &self.privileged
            && let Some(config) = dc_exec::DcExecConfig::installed()
            && !config.private_dirs.is_empty()
        {
            exec.clear_private_dirs(*of)?;
        }
        Ok(())
    }

    /// Removes another user's directory. `None` if the job is this user's own.
    ///
    /// # Errors
    /// While a process of the job runs, or when something cannot be removed.
    pub fn remove_as_user(&self) -> Option<Result<(), DcExecClientError>> {
        self.privileged.as_ref().map(|(exec, of)| exec.remove(*of))
    }

    /// Opens a file of the job for reading: `name` is relative to its directory; symbolic links are refused.
    ///
    /// # Errors
    /// When the file does not exist (ENOENT), or is not a regular file.
    pub fn open_in_job(&self, name: &str) -> io::Result<File> {
        if let Some((exec, of)) = &self.privileged {
            return exec.open(*of, name).map_err(|error| match error {
                DcExecClientError::Refused { errno, .. } if errno == Errno::ENOENT as i32 => {
                    Errno::ENOENT.into()
                }
                error => io::Error::other(error.to_string()),
            });
        }
        let dir = super::lock::open_dir(&self.dir)?;
        let file = File::from(dc_exec::open_beneath(dir.as_fd(), name, OFlag::O_RDONLY | OFlag::O_NONBLOCK)?);
        if file.metadata()?.is_file() { Ok(file) } else { Err(Errno::EINVAL.into()) }
    }
}
