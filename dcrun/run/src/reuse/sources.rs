//! What a job notes of its sources when a run begins. docs/formats/spool-format.md has the fields, so none may be renamed.
//!
//! The cost of this does not grow with the job: only its first names are looked up, and only small files are read.

use super::members::{Members, Places};
use super::names::{OwnNames, file_of_subtask, numbered_subtasks, shared_names};
use super::pipe::PipedInput;
use super::scripts::files_in_scripts;
use super::{Change, OutputFile};
use dc_client::history::JobLogPath;
use dc_model::Record;
use dc_model::job::{FileIdentity, JobRecord, OriginalStdin, OutputTarget};
use dc_model::node::tmpdir::{TMPDIR_VARIABLES, env_value};
use dc_spool::journal::JobJournalReplay;
use dc_spool::spool::Spool;
use dc_sys::hash::identify_file;
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::collections::{HashSet, VecDeque};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const NOTED_NAMES_MAX: usize = 128;
const NOTED_SUBTASKS_MAX: usize = 128;
pub(super) const SYSTEM_DIRECTORIES: [&str; 3] = ["/usr", "/bin", "/sbin"];
const HASHED_BYTES_MAX: u64 = 4 << 20;
const FILE_CLOCK_POLL_INTERVAL: Duration = Duration::from_micros(500);
/// The longest tick of the clock by which Linux dates files.
const FILE_CLOCK_TICK_MAX: Duration = Duration::from_millis(10);

/// A program, script or table, known by its content.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HashedFile {
    path: JobLogPath,
    hash: String,
}

impl From<&FileIdentity> for HashedFile {
    fn from(file: &FileIdentity) -> Self {
        let path: PathBuf = file.path.components().collect();
        Self { path: path.as_path().into(), hash: format!("{:x}", file.hash.0) }
    }
}

impl HashedFile {
    pub(crate) fn path(&self) -> PathBuf {
        self.path.clone().into()
    }

    /// A file that is gone has not changed: whatever needs it fails by itself.
    pub(crate) fn has_changed(&self) -> bool {
        matches!(dc_domain::file::identify(&self.path()), Ok(file) if Self::from(&file) != *self)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FileState {
    /// If the run has made such a file, it is no input.
    Absent,
    /// An earlier run of the job has made the file.
    Made,
    Present {
        len: u64,
        modified_ns: u64,
        hash: Option<String>,
    },
    /// The name is a directory or a pattern. If all its files are noted too, this is their number.
    Members(Option<usize>),
}

/// When the latest run of a job has ended, in ns since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunEnd {
    pub time_ns: u64,
    /// Whether this is only the run's last sign of life, after which its ranks may still have written.
    pub was_killed: bool,
}

impl RunEnd {
    /// The end of a run that has written this file last.
    pub(crate) fn of_file(path: &Path, was_killed: bool) -> Self {
        Self { time_ns: path.metadata().map_or(0, |file| modified_ns(&file)), was_killed }
    }

    /// When the latest run of the job in a directory has ended.
    pub(crate) fn of_journal(spool: &Spool, replay: &JobJournalReplay) -> Self {
        let has_ended = matches!(replay.records.last(), Some((_, Record::Ended { .. })));
        Self::of_file(&spool.path().join(dc_spool::layout::journal(replay.epoch)), !has_ended)
    }

    /// The end of a job by its scheduler's accounts, which round down.
    pub(crate) fn at_ms(ended_ms: u64) -> Self {
        Self { time_ns: ended_ms.saturating_add(1).saturating_mul(1_000_000), was_killed: false }
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sources {
    pub(super) began_ns: u64,
    pub(super) files: Vec<(JobLogPath, FileState)>,
    /// The files that the program reads because its input or its own text names them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) of_recipe: Vec<JobLogPath>,
    /// Whether the job may name further files.
    pub(super) has_more: bool,
    pub(super) pipe: Option<PipedInput>,
    /// The length and the inode of the file on standard output.
    pub(super) output_bytes: u64,
    pub(super) output_inode: Option<u64>,
    /// The merged files, and the first subtask's file of `-o`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    outputs: Vec<JobLogPath>,
}

/// Notes the sources of a new job in its record. `sent` are the files of `--bcast`, and `of_recipe` those that its input
/// names. A job that `waits` for others may get its input from them.
pub fn note_sources(record: &mut JobRecord, sent: &[PathBuf], of_recipe: &[PathBuf], waits: bool) {
    let of_recipe = &[of_recipe, &files_in_scripts(record)].concat();
    let mut sources = Sources::observe(record, &[sent, of_recipe].concat());
    sources.of_recipe = of_recipe.iter().map(|name| noted_name(record, name)).collect();
    if waits {
        sources.files.retain(|(_, state)| !matches!(state, FileState::Absent));
        sources.has_more = true;
    }
    if record.options.streams.original_stdin == OriginalStdin::Stream && record.options.items.is_none() {
        sources.pipe = PipedInput::of(&OriginalStdin::Stream, 0);
    }
    sources.store_in(record);
}

impl Sources {
    pub(crate) fn observe(record: &JobRecord, unnamed: &[PathBuf]) -> Self {
        let mut sources = Self {
            began_ns: clock_ns(ClockId::CLOCK_REALTIME_COARSE),
            has_more: record.subtasks.len() as usize > NOTED_SUBTASKS_MAX,
            output_bytes: OutputFile::at_start().map_or(0, |file| file.len),
            output_inode: OutputFile::at_start().map(|file| file.inode),
            outputs: output_files(record).map(|path| path.as_path().into()).collect(),
            ..Self::default()
        };
        let own = OwnNames::of_job(record);
        let first = numbered_subtasks(record).take(NOTED_SUBTASKS_MAX);
        let mut names = VecDeque::from_iter(shared_names(record).into_iter().chain(unnamed.iter().cloned()));
        names.extend(first.flat_map(|(number, subtask)| own.of(number, subtask)));
        let mut seen = HashSet::new();
        let mut unhashed_bytes = HASHED_BYTES_MAX;
        while let Some(name) = names.pop_front() {
            if seen.len() == NOTED_NAMES_MAX {
                sources.has_more = true;
                break;
            }
            let path = locate(record, &name);
            if !seen.insert(name.clone()) || record.programs.iter().any(|program| program.path == path) {
                continue;
            }
            let found = path.metadata();
            let room = NOTED_NAMES_MAX.saturating_sub(seen.len() + names.len());
            let state = match found {
                Ok(file) if file.is_file() => {
                    let mut hash = None;
                    if file.len() <= unhashed_bytes {
                        unhashed_bytes -= file.len();
                        hash = content_hash(&path);
                    }
                    FileState::Present { len: file.len(), modified_ns: modified_ns(&file), hash }
                }
                _ if let Some(members) = Members::of(Places::of_job(record), &name, room) => {
                    let count = if members.has_more { None } else { Some(members.files.len()) };
                    names.extend(members.files);
                    FileState::Members(count)
                }
                Ok(_) => continue,
                Err(_) => FileState::Absent,
            };
            sources.files.push((noted_name(record, &name), state));
        }
        sources
    }

    pub(crate) fn files_of_recipe(&self) -> Vec<PathBuf> {
        self.of_recipe.iter().cloned().map(PathBuf::from).collect()
    }

    pub(super) fn state_of(&self, noted: &JobLogPath) -> Option<&FileState> {
        self.files.iter().find(|(name, _)| name == noted).map(|(_, state)| state)
    }

    /// Sources that were not noted, or are damaged, leave the decision to the dates of the files.
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }

    pub(crate) fn of_job(record: &JobRecord) -> Self {
        let mut sources = Self::parse(&record.options.sources);
        if record.options.streams.original_stdin == OriginalStdin::Stream {
            sources.pipe.get_or_insert(PipedInput::Silent);
        }
        sources
    }

    pub(crate) fn store_in(&self, record: &mut JobRecord) {
        record.options.sources = serde_json::to_vec(self).unwrap_or_default();
    }

    pub(crate) fn has_files(&self) -> bool {
        self.has_more || self.files.iter().any(|(_, state)| !matches!(state, FileState::Absent))
    }

    pub(crate) fn has_output(&self) -> bool {
        self.output_inode.is_some() || !self.outputs.is_empty()
    }

    /// What has become of the output of a job that has succeeded. `stdout` is that of its rerun.
    pub(crate) fn lost_output(&self, cwd: &Path, stdout: Option<OutputFile>) -> Option<Change> {
        if stdout
            .is_some_and(|file| Some(file.inode) == self.output_inode && !file.is_appended && file.len == 0)
        {
            return Some(Change::OutputEmptied);
        }
        let mut paths = self.outputs.iter().map(|name| cwd.join(PathBuf::from(name.clone())));
        paths.find(|path| !path.exists()).map(Change::FileGone)
    }

    /// The first noted file that differs and was written after `since_ns`, by whomever.
    pub(crate) fn first_differing(&self, cwd: &Path, since_ns: u64) -> Option<PathBuf> {
        for (name, state) in &self.files {
            let path = cwd.join(PathBuf::from(name.clone()));
            if matches!(path.metadata(), Ok(file) if file.is_file() && time_ns(file.ctime(), file.ctime_nsec()) > since_ns && state.differs_from(&path, &file))
            {
                return Some(path);
            }
        }
        None
    }
}

impl FileState {
    pub(super) fn differs_from(&self, path: &Path, file: &Metadata) -> bool {
        match self {
            Self::Absent | Self::Made => false,
            Self::Members(_) => true,
            Self::Present { len, .. } if *len != file.len() => true,
            Self::Present { hash: None, modified_ns: earlier_ns, .. } => *earlier_ns != modified_ns(file),
            Self::Present { hash, .. } => *hash != content_hash(path),
        }
    }
}

fn output_files(record: &JobRecord) -> impl Iterator<Item = PathBuf> {
    let merges = record.options.merges.iter().filter(|merge| !merge.kind.is_command());
    let of_option = match (&record.options.streams.stdout, numbered_subtasks(record).next()) {
        (Some(OutputTarget::File(pattern)), Some((number, first)))
            if first.cells > 0 && record.submitted_script().is_none() =>
        {
            file_of_subtask(record, pattern, number, first).map(|name| record.cwd.join(name))
        }
        _ => None,
    };
    merges.map(|merge| merge.path.clone()).chain(of_option)
}

/// The file that a shell would take for a name. The system's programs differ between hosts, so they do not count.
pub(crate) fn locate(record: &JobRecord, name: &Path) -> PathBuf {
    let variable = |name| env_value(&record.env, name).map(OsStr::from_bytes);
    let path = Places::of_job(record).path_of(name);
    let bytes = name.as_os_str().as_bytes();
    let may_be_command = bytes.first().is_some_and(u8::is_ascii_alphabetic) && !bytes.contains(&b'/');
    if !may_be_command || path.exists() {
        return path;
    }
    for directory in std::env::split_paths(variable("PATH").unwrap_or_default()) {
        let is_of_system = SYSTEM_DIRECTORIES.iter().any(|system| directory.starts_with(system));
        let program = record.cwd.join(directory).join(name);
        if !is_of_system && program.is_file() {
            return program;
        }
    }
    path
}

/// Each run of a script has another name for its TMPDIR.
pub(super) fn noted_name(record: &JobRecord, name: &Path) -> JobLogPath {
    let tmpdir = env_value(&record.env, TMPDIR_VARIABLES[0]).map(OsStr::from_bytes);
    match tmpdir.and_then(|tmpdir| name.strip_prefix(tmpdir).ok()) {
        Some(inside) => Path::new("$TMPDIR").join(inside).as_path().into(),
        None => name.into(),
    }
}

fn content_hash(path: &Path) -> Option<String> {
    Some(identify_file(path).ok()?.hash.to_string())
}

pub(super) fn time_ns(seconds: i64, nanoseconds: i64) -> u64 {
    u64::try_from(seconds.saturating_mul(1_000_000_000).saturating_add(nanoseconds)).unwrap_or(0)
}

pub(super) fn modified_ns(file: &Metadata) -> u64 {
    time_ns(file.mtime(), file.mtime_nsec())
}

fn clock_ns(clock: ClockId) -> u64 {
    clock_gettime(clock).map_or(0, |time| time_ns(time.tv_sec(), time.tv_nsec()))
}

/// Lets the clock of files tick at the end of a job whose work may be used again, so that an edit by the user's next
/// command is dated after that end.
pub(crate) fn wait_for_file_clock(record: &JobRecord, is_kept: bool) {
    let may_be_reused =
        is_kept || !record.options.rows_file.is_empty() || record.options.failure.has_restart_files;
    if !may_be_reused || !Sources::of_job(record).has_files() {
        return;
    }
    let began = std::time::Instant::now();
    // The job log has the end in ms, which a reader rounds up.
    let ended_ns = clock_ns(ClockId::CLOCK_REALTIME).next_multiple_of(1_000_000);
    while clock_ns(ClockId::CLOCK_REALTIME_COARSE) <= ended_ns && began.elapsed() < FILE_CLOCK_TICK_MAX {
        std::thread::sleep(FILE_CLOCK_POLL_INTERVAL);
    }
}
