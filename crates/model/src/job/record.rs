//! The description of a job: its kernel, environment, domain and subtasks.

use super::identity::FileIdentity;
use super::{JobOptions, JobSubtasks};
use crate::{JobUuid, ProcessLimits, SubtaskId, args};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The stored description of a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobRecord {
    /// The job's UUID, which identifies it in all files.
    pub uuid: JobUuid,
    pub name: String,
    /// The kernel's file: absolute path and content.
    pub kernel: FileIdentity,
    /// Other files that ranks run: the program of an interpreter or a wrapper, such as m.py in `python3 m.py`, and the
    /// other programs of an MPI job.
    pub programs: Vec<FileIdentity>,
    /// The kernel's arguments, from argv\[0\] on.
    pub argv: Vec<Vec<u8>>,
    /// The ranks' working directory, absolute.
    pub cwd: PathBuf,
    /// The environment all ranks share, `NAME=value` each.
    pub env: Vec<Vec<u8>>,
    /// The limits and the umask that ranks start with; `None` in old records, which lack them.
    pub limits: Option<ProcessLimits>,
    pub options: JobOptions,
    /// The domain that the subtasks were cut from.
    pub domain: Option<DomainIdentity>,
    pub subtasks: JobSubtasks,
}

impl JobRecord {
    /// Whether the job is expected to write checkpoints or results, because it has a domain, a merge or restart files.
    /// Other jobs show that only by writing one.
    #[must_use]
    pub fn expects_checkpoints_or_results(&self) -> bool {
        self.domain.is_some() || !self.options.merges.is_empty() || self.options.failure.has_restart_files
    }

    /// The number of subtasks that run the kernel and are cut from the domain. They precede those of other programs.
    #[must_use]
    pub fn first_program_subtask_count(&self) -> usize {
        self.subtasks.iter().take_while(|subtask| args::program(subtask.args.iter()).0 == 0).count()
    }

    /// The file that a subtask runs.
    #[must_use]
    pub fn program_of(&self, subtask: SubtaskId) -> &Path {
        let own = self.subtasks.get(subtask).and_then(|subtask| args::program(subtask.args.iter()).1);
        own.map_or(&self.kernel.path, |path| Path::new(OsStr::from_bytes(path)))
    }
}

/// A domain, identified by its file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainIdentity {
    /// The domain file's absolute path and content hash.
    pub file: FileIdentity,
    pub nx: u32,
    pub ny: u32,
    pub kind: DomainKind,
    /// The part of the file that is the domain, as the text of a [`DomainSelection`](crate::domain::DomainSelection);
    /// empty if the file contains nothing else.
    pub selection: String,
    /// Present in jobs that can follow an edit of the domain.
    pub blocks: Option<super::DomainBlocks>,
}

impl DomainIdentity {
    /// The environment variables that describe the domain to ranks.
    #[must_use]
    pub fn env_variables(&self, merges_grid: bool) -> Vec<(&'static str, Vec<u8>)> {
        let kind = if self.kind == DomainKind::Mask { "mask" } else { "weights" };
        let mut variables = vec![
            ("DC_DOMAIN", self.file.path.as_os_str().as_bytes().to_vec()),
            ("DC_DOMAIN_KIND", kind.into()),
            ("DC_DOMAIN_SELECTION", self.selection.clone().into()),
            ("DC_GRID", format!("{} {}", self.nx, self.ny).into()),
            ("DC_MERGE", if merges_grid { "grid" } else { "" }.into()),
        ];
        variables.retain(|(_, value)| !value.is_empty());
        variables
    }
}

/// The meaning of a domain's values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum DomainKind {
    /// Each cell is effective or not.
    Mask = 1,
    Weights = 2,
}
