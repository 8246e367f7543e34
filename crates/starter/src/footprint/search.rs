//! Looks for the changes that Linux's count of written bytes misses: files in memory, files that were made empty,
//! renamed or removed, and writes into a page that was not on disk yet. It may block, and runs in a thread of its own.

use super::mounts::UncountedMounts;
use dc_host::process::{children, tree};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::{SysconfVar, geteuid, sysconf};
use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::ffi::{CStr, OsStr};
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum number of directory entries that the search for changed files visits, because the other ranks wait for its
/// result.
const SEARCHED_ENTRIES_MAX: usize = 20_000;
const ARGUMENT_PATHS_MAX: usize = 64;
/// Name prefixes of shared memory and session files: of dc, MPI libraries, their transports, and OpenMP.
const IGNORED_NAME_PREFIXES: [&str; 16] = [
    "dc-container-",
    "dc-mpi-",
    "dc-claims",
    "mpich_",
    "ucx_shm_",
    "vader_segment.",
    "sm_segment.",
    "ompi.",
    "prte.",
    "pmix",
    "psm_shm.",
    "psm2_shm.",
    "psm3_shm",
    "Intel_MPI_",
    "__KMP_REGISTERED_LIB_",
    "sem.",
];

/// A file's `st_dev` and `st_ino`.
type FileId = (u64, u64);
/// Seconds and nanoseconds since 1970.
type FileTime = (i64, i64);

fn file_id(meta: &Metadata) -> FileId {
    (meta.dev(), meta.ino())
}

fn change_time(meta: &Metadata) -> FileTime {
    (meta.ctime(), meta.ctime_nsec())
}

#[derive(Clone, Debug)]
pub struct ChangedFileSearch {
    since: FileTime,
    directory: PathBuf,
    spool: PathBuf,
    /// The user's state directory, in which dcrun writes while the job runs.
    state_directory: Option<PathBuf>,
    /// The paths in the kernel's arguments.
    argument_paths: Vec<PathBuf>,
    /// The files of the ranks' standard output and error.
    streams: HashSet<FileId>,
    /// The directories of the stream files, each with its change time after their creation.
    stream_directories: HashMap<FileId, FileTime>,
    /// The stream files that ranks write directly, with their initial length.
    direct_streams: Vec<(PathBuf, u64)>,
}

impl ChangedFileSearch {
    /// Creates a search for the files that change from now on. `directory` is the ranks' working directory, if it is
    /// not the starter's.
    #[must_use]
    pub fn from_now(directory: Option<&CStr>, spool: &Path) -> Self {
        // Files get their times from the coarse clock.
        let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE);
        Self {
            since: match now {
                Ok(now) => (now.tv_sec(), now.tv_nsec()),
                Err(_) => (0, 0),
            },
            directory: OsStr::from_bytes(directory.unwrap_or(c".").to_bytes()).into(),
            spool: spool.to_owned(),
            state_directory: None,
            argument_paths: Vec::new(),
            streams: HashSet::new(),
            stream_directories: HashMap::new(),
            direct_streams: Vec::new(),
        }
    }

    /// Adds the paths in an argument to the search: the whole argument and its words, as in `--log=PATH` or a command
    /// line.
    pub fn add_argument(&mut self, argument: &[u8]) {
        let words = argument.split(|byte| b" \t\n=,:;<>'\"".contains(byte)).chain([argument]);
        for word in words.filter(|word| word.contains(&b'/') && *word != b"/") {
            let path = self.directory.join(OsStr::from_bytes(word));
            if self.argument_paths.len() < ARGUMENT_PATHS_MAX && !self.argument_paths.contains(&path) {
                self.argument_paths.push(path);
            }
        }
    }

    pub fn exempt_state_directory(&mut self, path: Option<PathBuf>) {
        self.state_directory = path;
    }

    /// Excludes a stream's file, which has just been opened, from the search.
    pub fn exempt_stream(&mut self, path: PathBuf, is_direct: bool) {
        let Some(file) = fs::metadata(&path).ok().filter(Metadata::is_file) else { return };
        if !self.streams.insert(file_id(&file)) {
            return;
        }
        if let Ok(parent) = fs::metadata(path.with_file_name(".")) {
            self.stream_directories.insert(file_id(&parent), change_time(&parent));
        }
        if is_direct {
            self.direct_streams.push((path, file.len()));
        }
    }

    #[must_use]
    pub fn has_direct_streams(&self) -> bool {
        !self.direct_streams.is_empty()
    }

    /// Whether a rank has written to the file of one of its streams.
    #[must_use]
    pub fn has_direct_output(&self) -> bool {
        let is_unchanged = |(path, first_len): &(PathBuf, u64)| matches!(fs::metadata(path), Ok(file) if file.len() == *first_len);
        !self.direct_streams.iter().all(is_unchanged)
    }

    /// Whether a file may have been written anywhere, given Linux's count of the ranks' writes to disks.
    #[must_use]
    pub fn may_have_written(&self, counted_bytes: u64) -> bool {
        let Ok(table) = fs::read("/proc/self/mounts") else { return true };
        let mounts = UncountedMounts::parse(&table);
        if mounts.has_others || !Path::new("/proc/self/io").exists() {
            return true;
        }
        if counted_bytes > self.stream_bytes(&mounts) {
            return true;
        }
        let mut walk = ChangedFileWalk::new(self);
        walk.has_changes_in_named_places()
            || mounts.in_memory.iter().any(|place| walk.has_changes_under(place, true))
    }

    /// Whether anything has changed below the working directory or a path in the arguments.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        ChangedFileWalk::new(self).has_changes_in_named_places()
    }

    /// A lower bound of the written bytes that Linux has counted for the ranks' stdout and stderr files: their new
    /// pages.
    fn stream_bytes(&self, mounts: &UncountedMounts) -> u64 {
        let page = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(1) as u64;
        let in_memory: Vec<_> =
            mounts.in_memory.iter().filter_map(|it| Some(fs::metadata(it).ok()?.dev())).collect();
        let new_bytes = |(path, first_len): &(PathBuf, u64)| {
            let file = fs::metadata(path).ok().filter(|file| !in_memory.contains(&file.dev()))?;
            file.len().next_multiple_of(page).checked_sub(first_len.next_multiple_of(page))
        };
        self.direct_streams.iter().filter_map(new_bytes).sum()
    }
}

/// The files that live processes have open for writing. The ranks have none, so changes there are those of others.
#[derive(Default, Debug)]
struct FilesOpenForWriting {
    files: HashSet<PathBuf>,
    /// Directories with a lock file of one of dc's programs: the state of a daemon, or another job's directory.
    dc_directories: HashSet<PathBuf>,
}

impl FilesOpenForWriting {
    fn scan() -> Self {
        let mut open = Self::default();
        for pid in children::all_pids().unwrap_or_default() {
            let is_dc = fs::read(format!("/proc/{pid}/comm")).unwrap_or_default().starts_with(b"dc");
            for path in tree::writing_descriptors(pid).filter_map(|link| fs::read_link(link).ok()) {
                if is_dc && path.as_os_str().as_bytes().ends_with(b"lock") {
                    open.dc_directories.extend(path.parent().map(Path::to_owned));
                }
                open.files.insert(path);
            }
        }
        open
    }

    fn explains_change(&self, path: &Path, root: &Path) -> bool {
        let mut directories = path.ancestors().take_while(|directory| *directory != root);
        self.files.contains(path) || directories.any(|directory| self.dc_directories.contains(directory))
    }
}

struct ChangedFileWalk<'a> {
    search: &'a ChangedFileSearch,
    /// The directories of dc itself.
    skipped: Vec<FileId>,
    others: LazyCell<FilesOpenForWriting>,
    entries: usize,
}

impl<'a> ChangedFileWalk<'a> {
    fn new(search: &'a ChangedFileSearch) -> Self {
        let own = search.state_directory.iter().chain([&search.spool]);
        let skipped = own.filter_map(|path| fs::metadata(path).ok()).map(|meta| file_id(&meta)).collect();
        Self { search, skipped, others: LazyCell::new(FilesOpenForWriting::scan), entries: 0 }
    }

    fn has_changes_in_named_places(&mut self) -> bool {
        let ChangedFileSearch { directory, argument_paths, .. } = self.search;
        self.has_changes_under(directory, false)
            || argument_paths.iter().any(|path| self.has_changes_at(path))
    }

    /// Whether something in a tree has changed, or may have. `is_public` marks a tree where all users create and remove
    /// files, so that only this user's files count.
    fn has_changes_under(&mut self, root: &Path, is_public: bool) -> bool {
        let Ok((meta, root)) = fs::canonicalize(root).and_then(|root| Ok((fs::metadata(&root)?, root)))
        else {
            return !is_public;
        };
        let device = meta.dev();
        let user = geteuid().as_raw();
        let mut open = vec![(root.clone(), meta)];
        while let Some((path, meta)) = open.pop() {
            let counts = !is_public || meta.is_file() && meta.uid() == user;
            if counts && self.is_changed(&meta) && !self.others.explains_change(&path, &root) {
                return true;
            }
            if !meta.is_dir() || meta.dev() != device || self.skipped.contains(&file_id(&meta)) {
                continue;
            }
            let entries = match fs::read_dir(&path) {
                Ok(entries) => entries,
                Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound) => {
                    continue;
                }
                Err(_) => return true,
            };
            for entry in entries.flatten() {
                self.entries += 1;
                if self.entries > SEARCHED_ENTRIES_MAX {
                    return true;
                }
                let name = entry.file_name();
                if !IGNORED_NAME_PREFIXES.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
                {
                    open.extend(entry.metadata().ok().map(|meta| (entry.path(), meta)));
                }
            }
        }
        false
    }

    /// Whether a path has changed; if it does not exist, whether its parent has.
    fn has_changes_at(&mut self, path: &Path) -> bool {
        match path.exists() {
            true => self.has_changes_under(path, false),
            false => match path.parent().and_then(|parent| parent.metadata().ok()) {
                Some(parent) => self.is_changed(&parent),
                None => false,
            },
        }
    }

    fn is_changed(&self, meta: &Metadata) -> bool {
        let ChangedFileSearch { since, streams, stream_directories, .. } = self.search;
        (meta.is_file() || meta.is_dir())
            && change_time(meta) >= *since
            && !streams.contains(&file_id(meta))
            && !self.skipped.contains(&file_id(meta))
            && stream_directories.get(&file_id(meta)) != Some(&change_time(meta))
    }
}
