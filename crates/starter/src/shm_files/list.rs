//! The list of a job's files: the directory with the stem `/dev/shm/.dc-UID-JOB`, which exists once it has any. Each has a
//! symbolic link there, named `RUN-INODE`.

use super::{SHM_DIR, creator};
use dc_model::JobUuid;
use dc_model::node::tmpdir::{JOB_TMPDIR_VARIABLE, TMPDIR_VARIABLES};
use dc_sys::files::shared;
use nix::unistd::geteuid;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// The run of files that last until the job's starter ends.
const WHOLE_JOB: &str = "job";

#[derive(Debug)]
pub(super) struct ShmFile {
    pub path: PathBuf,
    pub inode: u64,
}

impl ShmFile {
    /// Whether the name still belongs to the listed file.
    fn exists(&self) -> bool {
        matches!(fs::symlink_metadata(&self.path), Ok(meta) if meta.ino() == self.inode)
    }
}

/// A run of a script or of an array's task, named as its TMPDIR is, or a whole job.
#[derive(Clone, Debug)]
pub(super) struct ShmFileOwner {
    /// The first digits of the job's UUID.
    job: String,
    run: String,
}

impl ShmFileOwner {
    pub fn whole_job(job: JobUuid) -> Self {
        Self { job: format!("{:.8}", job.to_string()), run: WHOLE_JOB.to_owned() }
    }

    /// The run of the script that a process with these variables belongs to, or its job under salloc.
    pub fn from_environment<'a>(variables: impl Iterator<Item = &'a [u8]> + Clone) -> Option<Self> {
        let value = |name: &str| {
            let found = variables.clone().find_map(|it| it.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
            std::str::from_utf8(found?).ok()
        };
        let (top, run) = match value(TMPDIR_VARIABLES[0]) {
            Some(dir) => dir.rsplit_once('/')?,
            None => (value(JOB_TMPDIR_VARIABLE)?, WHOLE_JOB),
        };
        let (_, job) = Path::new(top).file_stem()?.to_str()?.rsplit_once('-')?;
        Some(Self { job: job.to_owned(), run: run.to_owned() })
    }

    fn list_stem(&self) -> PathBuf {
        Path::new(SHM_DIR).join(format!(".dc-{}-{}", geteuid(), self.job))
    }

    /// The links of the list, each with its run and its file.
    fn entries(&self) -> Vec<(PathBuf, String, ShmFile)> {
        let lists = shared::find_own(&self.list_stem());
        let links = lists.into_iter().flat_map(fs::read_dir).flatten().flatten();
        let entry = |link: fs::DirEntry| {
            let name = link.file_name();
            let (run, inode) = name.to_str()?.rsplit_once('-')?;
            let file = ShmFile { path: fs::read_link(link.path()).ok()?, inode: inode.parse().ok()? };
            Some((link.path(), run.to_owned(), file))
        };
        links.filter_map(entry).collect()
    }

    /// Lists a file. Most programs remove their files themselves, so now and then the links of those are dropped.
    pub fn add(&self, file: &ShmFile) {
        const FILES_PER_PRUNING: u64 = 64;
        if let Ok(list) = shared::meeting_dir(&self.list_stem()) {
            let _ = symlink(&file.path, list.join(format!("{}-{}", self.run, file.inode)));
        }
        if file.inode.is_multiple_of(FILES_PER_PRUNING) {
            self.entries().iter().filter(|it| !it.2.exists()).for_each(|it| _ = fs::remove_file(&it.0));
        }
    }
}

/// Removes the files of one run of a job, or all of them and their list. A file that a process still uses stays; if a
/// run has ended, that may be a step which is being killed, so it stays listed.
pub fn remove_shm_files(job: JobUuid, run: Option<&str>) {
    let owner = ShmFileOwner::whole_job(job);
    let mut entries = owner.entries();
    if let Some(run) = run {
        entries.retain(|entry| run == entry.1);
    }
    let has_files = entries.iter().any(|(_, _, file)| file.exists());
    let in_use = if has_files { creator::inodes_in_use(&[]) } else { None };
    for (link, _, file) in entries {
        if file.exists()
            && let Some(used) = &in_use
            && !used.contains(&file.inode)
        {
            let _ = fs::remove_file(&file.path);
        }
        if run.is_none() || !file.exists() {
            let _ = fs::remove_file(link);
        }
    }
    if run.is_none() {
        shared::find_own(&owner.list_stem()).into_iter().for_each(|list| drop(fs::remove_dir(list)));
    }
}
