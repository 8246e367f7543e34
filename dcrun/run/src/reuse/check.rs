//! Compares the sources of a job's earlier run with today's.
//!
//! Only the date tells a file that the job has written from one that somebody has edited: the job's own writes lie
//! between the beginning and the end of its run. That is not enough for a file that several independent subtasks name.

use super::members::{Members, Places};
use super::names::{OwnNames, file_of_subtask, numbered_subtasks, reads_own_stdin, shared_names, stdin_name};
use super::pipe::PipedInput;
use super::sources::{FileState, locate, modified_ns, noted_name, time_ns};
use super::{HashedFile, MadeFiles, OutputFile, RunEnd, Sources, StdoutKind};
use dc_model::Subtask;
use dc_model::job::{JobRecord, OriginalStdin, OutputTarget, StdinOption};
use dc_starter::restart_files::RestartFileNames;
use dc_starter::stdio::old_output::epoch_ns;
use dc_sys::files::escaped;
use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// How long the writer of a pipe gets to repeat an input that is known, and to begin one that is not.
const KNOWN_PIPE_TIMEOUT_MS: u16 = 5000;
const UNKNOWN_PIPE_TIMEOUT_MS: u16 = 100;
const SCRIPT_EXTENSIONS: [&str; 8] = ["sh", "py", "pl", "rb", "R", "jl", "awk", "jar"];

/// Why earlier work does not count, or the rest cannot be done as it would have been.
#[derive(Clone, Debug, Error)]
pub enum Change {
    #[error("{} has changed since the job was started", escaped(.0))]
    File(PathBuf),
    #[error("{} has changed while the job ran, and dc cannot tell whether the job itself has written it", escaped(.0))]
    DuringRun(PathBuf),
    #[error("{} is written again by an earlier row", escaped(.0))]
    Remade(PathBuf),
    #[error("the pipe on standard input has changed, or is too long or slow to compare")]
    Pipe,
    #[error(
        "the job read its standard input from a pipe, and would find it empty unless you give that again"
    )]
    NoPipe,
    #[error("{} has lost the output of finished subtasks", escaped(.0))]
    OutputGone(PathBuf),
    #[error("{} is gone, or has lost what finished work has written", escaped(.0))]
    FileGone(PathBuf),
    #[error(
        "the file of > lacks what the job has printed so far; a job with --merge, or >> in each run, keeps that"
    )]
    OutputEmptied,
    #[error("the pipe on standard output would lack that of the finished subtasks, which --merge keeps")]
    OutputPiped,
    #[error("the script's output has lost that of the finished subtasks, which --open-mode=append keeps")]
    LogEmptied,
}

/// Where a name stands among those of its row. The rows of a sweep have the same kind of name at the same position.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct NamePosition {
    index: usize,
    count: usize,
}

pub(crate) struct SourceCheck<'a> {
    record: &'a JobRecord,
    earlier: Sources,
    end: RunEnd,
    /// The device and inode of the files that are compared by their content, or that dc writes.
    no_inputs: Vec<(u64, u64)>,
    pub(crate) restart_files: RestartFileNames,
    pub(crate) made_files: MadeFiles,
    intact_files: HashSet<PathBuf>,
    /// See [`Self::find_output_positions`]; `None` until a row needs it.
    output_positions: Option<HashSet<NamePosition>>,
    /// For each name that was looked up, the name of its first file that has changed.
    known: HashMap<PathBuf, Option<PathBuf>>,
    own_names: OwnNames<'a>,
    names_of_all: Vec<PathBuf>,
    /// The files that subtasks have written which run again.
    remade: HashSet<PathBuf>,
    /// For each subtask that was asked about and had files of its own at the start: one that has changed during the run.
    rewritten: Vec<Option<PathBuf>>,
    present_pipe: Option<PipedInput>,
}

impl<'a> SourceCheck<'a> {
    pub(crate) fn changed_program(programs: &[HashedFile]) -> Option<PathBuf> {
        programs.iter().find(|file| file.has_changed()).map(HashedFile::path)
    }

    /// `record` describes the job as it is about to run, and `stdin` is this run's standard input. The caller compares
    /// `hashed` by their content.
    pub(crate) fn new(
        record: &'a JobRecord,
        earlier: Sources,
        end: RunEnd,
        hashed: &[HashedFile],
        stdin: &OriginalStdin,
    ) -> Self {
        let mut paths = Vec::from_iter(hashed.iter().map(HashedFile::path));
        paths.extend(record.options.merges.iter().map(|merge| merge.path.clone()));
        paths.extend(["/dev/stdout", "/dev/stderr"].map(PathBuf::from));
        let files = paths.iter().filter_map(|path| path.metadata().ok());
        let no_inputs = files.map(|file| (file.dev(), file.ino())).collect();
        let present_pipe = match earlier.pipe {
            None => None,
            Some(PipedInput::Whole(_)) => PipedInput::of(stdin, KNOWN_PIPE_TIMEOUT_MS),
            Some(_) => PipedInput::of(stdin, UNKNOWN_PIPE_TIMEOUT_MS),
        };
        let own_names = OwnNames::of_job(record);
        Self {
            record,
            earlier,
            end,
            no_inputs,
            restart_files: RestartFileNames::new(record.options.node.restart_files.as_deref()),
            made_files: MadeFiles::of_job(record),
            intact_files: HashSet::new(),
            output_positions: None,
            known: HashMap::new(),
            names_of_all: own_names.of_all(),
            own_names,
            remade: HashSet::new(),
            rewritten: Vec::new(),
            present_pipe,
        }
    }

    /// A change of an input that all subtasks have. `sent` are the files of `--bcast`.
    pub(crate) fn shared_change(&mut self, sent: &[PathBuf]) -> Option<Change> {
        let names = [&shared_names(self.record), sent, &self.earlier.files_of_recipe()].concat();
        if let Some(change) = self.first_change(&names) {
            return Some(change);
        }
        if self.record.options.mpi.is_some() || self.record.subtasks.len() <= 1 {
            return None;
        }
        if let Some(change) = self.first_change(&self.names_of_all.clone()) {
            return Some(change);
        }
        // A subtask that has ended may have read what another one, or the user, has replaced since.
        let name = self.names_of_all.iter().find(|name| self.differs_from_note(name))?;
        Some(Change::DuringRun(locate(self.record, name)))
    }

    /// A change of an input of one subtask, which has this number or index.
    pub(crate) fn own_change(&mut self, number: u32, subtask: &Subtask) -> Option<Change> {
        if reads_own_stdin(self.record, number) && self.has_pipe_changed() {
            return Some(Change::Pipe);
        }
        if let Some(name) = stdin_name(self.record, number, subtask)
            && !self.known.contains_key(&name)
        {
            let changed = self.has_file_changed(&name, true).then(|| name.clone());
            self.known.insert(name, changed);
        }
        let mut names = self.own_names.of(number, subtask);
        if let Some(name) = names.iter().find(|name| self.remade.contains(*name)) {
            return Some(Change::Remade(locate(self.record, name)));
        }
        if let Some(change) = self.first_change(&names) {
            return Some(change);
        }
        let was_present = |name: &PathBuf| {
            matches!(self.earlier.state_of(&noted_name(self.record, name)), Some(FileState::Present { .. }))
        };
        names.retain(|name| was_present(name) && !self.names_of_all.contains(name));
        if !names.is_empty() && self.record.options.mpi.is_none() {
            self.rewritten.push(names.into_iter().find(|name| self.differs_from_note(name)));
        }
        None
    }

    /// Notes that a subtask runs again, so that a later one that reads its output has a change.
    pub(crate) fn on_repeated(&mut self, number: u32, subtask: &Subtask) {
        for name in self.own_names.maybe_written(number, subtask) {
            if !self.names_of_all.contains(&name)
                && let Some((path, _)) = self.input_file(&name)
                && self.run().contains(&changed_ns(&path))
            {
                self.remade.insert(name);
            }
        }
    }

    /// A subtask's own file that has changed during the run, after [`Self::own_change`] was asked about all whose work would
    /// be kept. If each of several subtasks has one, those are their output.
    pub(crate) fn doubtful_change(&self) -> Option<Change> {
        let is_output = self.rewritten.len() > 1 && self.rewritten.iter().all(Option::is_some);
        let name = self.rewritten.iter().flatten().next().filter(|_| !is_output)?;
        Some(Change::DuringRun(locate(self.record, name)))
    }

    /// Whether a subtask that has to run would lack its standard input.
    pub(crate) fn lacks_pipe(&self, number: u32) -> bool {
        let is_missing = match self.earlier.pipe {
            None | Some(PipedInput::Empty) => false,
            Some(PipedInput::Silent) => self.present_pipe.is_none(),
            Some(_) => matches!(self.present_pipe, None | Some(PipedInput::Empty)),
        };
        is_missing && reads_own_stdin(self.record, number)
    }

    /// A file that a finished subtask has written and that was removed, or its file of `-o` if that was emptied.
    pub(crate) fn lost_output(&mut self, number: u32, subtask: &Subtask) -> Option<Change> {
        let names = self.own_names.maybe_written(number, subtask);
        if !self.made_files.is_noted() {
            let outputs = self.output_positions.take().unwrap_or_else(|| self.find_output_positions());
            let outputs = self.output_positions.insert(outputs);
            for (index, name) in names.iter().enumerate() {
                let path = Places::of_job(self.record).path_of(name);
                if outputs.contains(&NamePosition { index, count: names.len() }) && !path.exists() {
                    return Some(Change::FileGone(path));
                }
            }
        }
        for name in names.iter().chain(&self.names_of_all) {
            // A directory that many rows name is listed once.
            if !self.intact_files.contains(name) {
                if self.made_files.is_lost(self.record, name, self.end.time_ns) {
                    return Some(Change::FileGone(locate(self.record, name)));
                }
                self.intact_files.insert(name.clone());
            }
        }
        let Some(OutputTarget::File(pattern)) = &self.record.options.streams.stdout else { return None };
        let path = self.record.cwd.join(file_of_subtask(self.record, pattern, number, subtask)?);
        let is_lost = match path.metadata() {
            Ok(file) => file.is_file() && file.len() == 0 && modified_ns(&file) > self.end.time_ns,
            Err(_) => true,
        };
        is_lost.then_some(Change::OutputGone(path))
    }

    /// The positions at which some row names a file that the run has made.
    fn find_output_positions(&self) -> HashSet<NamePosition> {
        let mut positions = HashSet::new();
        for (number, subtask) in numbered_subtasks(self.record) {
            let names = self.own_names.maybe_written(number, subtask);
            for (index, name) in names.iter().enumerate() {
                let position = NamePosition { index, count: names.len() };
                if !positions.contains(&position)
                    && !self.names_of_all.contains(name)
                    && let Ok(file) = Places::of_job(self.record).path_of(name).metadata()
                    && self.run().contains(&created_ns(&file))
                {
                    positions.insert(position);
                }
            }
        }
        positions
    }

    /// Whether the file on standard output lacks what the finished subtasks have printed. `is_requeued` says that the
    /// enclosing script has run before, so that its log may have been emptied.
    pub(crate) fn lost_stdout(&self, output: Option<OutputFile>, is_requeued: bool) -> Option<Change> {
        let options = &self.record.options;
        let is_in_results = options.streams.result_stdout || options.node.output_is_result;
        if options.streams.stdout.is_some() || options.items.is_some() || is_in_results {
            return None;
        }
        // Outside a script a pipe may lead to the user's screen, as that of ssh does.
        let Some(output) = output else {
            let is_piped = is_requeued && StdoutKind::of_this_process() == StdoutKind::Data;
            return (is_piped && options.merges.is_empty()).then_some(Change::OutputPiped);
        };
        let is_only_log = !options.merges.is_empty() && (output.has_stderr || output.is_appended);
        let is_emptied =
            output.modified_ns >= self.earlier.began_ns && output.len <= self.earlier.output_bytes;
        match output.is_appended {
            _ if is_only_log || !is_emptied => None,
            false => Some(Change::OutputEmptied),
            true if is_requeued => Some(Change::LogEmptied),
            // The shell has emptied the file for a resume that was refused.
            true => {
                let is_same = Some(output.inode) == self.earlier.output_inode;
                (is_same && output.modified_ns > self.end.time_ns).then_some(Change::OutputEmptied)
            }
        }
    }

    /// Like [`Self::lost_stdout`], for subtasks that go on from checkpoints. A new file is taken for the log of this run.
    pub(crate) fn overwritten_stdout(&self, output: Option<OutputFile>) -> Option<Change> {
        self.lost_stdout(output.filter(|file| Some(file.inode) == self.earlier.output_inode), false)
    }

    /// Adds to the sources of the run that begins what the earlier one has shown.
    pub(crate) fn renewed_sources(&self, mut sources: Sources) -> Sources {
        sources.of_recipe.clone_from(&self.earlier.of_recipe);
        for (name, state) in &mut sources.files {
            let FileState::Present { modified_ns, .. } = state else { continue };
            let was_absent = match self.earlier.state_of(name) {
                Some(earlier) => matches!(earlier, FileState::Absent | FileState::Made),
                None => {
                    let file = locate(self.record, &PathBuf::from(name.clone())).metadata();
                    self.earlier.began_ns > 0
                        && file.is_ok_and(|file| created_ns(&file) >= self.earlier.began_ns)
                }
            };
            if was_absent && (*modified_ns <= self.end.time_ns || self.end.was_killed) {
                *state = FileState::Made;
            }
        }
        // A run that gets no pipe, because it needs none, remembers the earlier one for those that follow.
        sources.pipe = match self.present_pipe {
            None | Some(PipedInput::Empty) => self.earlier.pipe.or(sources.pipe),
            given => given,
        };
        sources
    }

    fn has_pipe_changed(&self) -> bool {
        match (self.earlier.pipe, self.present_pipe) {
            (_, None | Some(PipedInput::Empty)) => false,
            (Some(PipedInput::Whole(earlier)), Some(PipedInput::Whole(present))) => earlier != present,
            // A pipe that nobody has asked for and that stays silent is that of ssh or of a parent process.
            (Some(PipedInput::Empty | PipedInput::Silent), Some(PipedInput::Silent)) => {
                self.record.options.streams.stdin != StdinOption::Default
            }
            _ => true,
        }
    }

    fn first_change(&mut self, names: &[PathBuf]) -> Option<Change> {
        for name in names {
            if !self.known.contains_key(name) {
                let changed = match Members::of(Places::of_job(self.record), name, usize::MAX) {
                    Some(members) => self.changed_member(name, &members),
                    None => self.has_file_changed(name, false).then(|| name.clone()),
                };
                self.known.insert(name.clone(), changed);
            }
            if let Some(changed) = &self.known[name] {
                return Some(Change::File(locate(self.record, changed)));
            }
        }
        None
    }

    /// The first file of a directory or pattern that has changed, or the name itself if it has lost a file.
    fn changed_member(&self, name: &Path, members: &Members) -> Option<PathBuf> {
        let noted_count = match self.earlier.state_of(&noted_name(self.record, name)) {
            Some(FileState::Absent | FileState::Made) => return None,
            Some(FileState::Members(count)) => *count,
            _ => None,
        };
        let date_of = |name: &PathBuf| changed_ns(&locate(self.record, name));
        let mut dates = members.files.iter().chain(&members.directories).map(date_of);
        let has_output = self.end.was_killed || dates.any(|date| self.run().contains(&date));
        let is_shared = self.names_of_all.iter().any(|shared| shared == name);
        let has_input = members.files.iter().any(|member| date_of(member) < self.earlier.began_ns);
        // What the user adds to the job's output, such as a plot, is no input.
        let ignores_new_files =
            self.end.was_killed || has_output && (is_shared || noted_count.is_some() && !has_input);
        for member in &members.files {
            let Some((_, file)) = self.input_file(member) else { continue };
            let is_noted = self.earlier.state_of(&noted_name(self.record, member)).is_some();
            let is_new = !is_noted && (noted_count.is_some() || created_ns(&file) > self.end.time_ns);
            let is_made_by_run = !is_noted && self.run().contains(&created_ns(&file));
            if !is_made_by_run && !(is_new && ignores_new_files) && self.has_file_changed(member, false) {
                return Some(member.clone());
            }
        }
        let has_lost_file = match noted_count {
            Some(count) => members.files.len() < count,
            None => members.directories.iter().any(|directory| {
                let found = locate(self.record, directory).metadata();
                let is_new = found.is_ok_and(|found| created_ns(&found) > self.end.time_ns);
                !is_new && date_of(directory) > self.end.time_ns
            }),
        };
        (has_lost_file && !has_output).then(|| name.to_owned())
    }

    fn run(&self) -> RangeInclusive<u64> {
        self.earlier.began_ns..=self.end.time_ns
    }

    /// The file of a name, if it may be an input. One that is gone is none: the program may have consumed it, as gzip does.
    fn input_file(&self, name: &Path) -> Option<(PathBuf, Metadata)> {
        let path = locate(self.record, name);
        let file = path.metadata().ok().filter(Metadata::is_file)?;
        let spellings = [name, &path, path.strip_prefix(&self.record.cwd).unwrap_or(name)];
        let is_restart_file = spellings.iter().any(|it| self.restart_files.contains(it));
        let is_input = !self.no_inputs.contains(&(file.dev(), file.ino())) && !is_restart_file;
        is_input.then_some((path, file))
    }

    fn differs_from_note(&self, name: &Path) -> bool {
        let Some(state) = self.earlier.state_of(&noted_name(self.record, name)) else { return false };
        matches!(self.input_file(name), Some((path, file)) if state.differs_from(&path, &file))
    }

    fn has_file_changed(&self, name: &Path, is_stdin: bool) -> bool {
        let Some((path, file)) = self.input_file(name) else { return false };
        // SQLite commits to a file beside a database that is open.
        if matches!(with_suffix(&path, "-wal").metadata(), Ok(log) if log.len() > 0 && modified_ns(&log) > self.end.time_ns)
        {
            return true;
        }
        let changed_ns = changed_ns(&path);
        if let Some(state) = self.earlier.state_of(&noted_name(self.record, name)) {
            if matches!(state, FileState::Absent) {
                // An empty file is the user's sign that the cause of a failure is gone.
                return !self.end.was_killed && file.len() > 0 && created_ns(&file) > self.end.time_ns;
            }
            let is_only_read = is_stdin || self.is_mapper(name, &file);
            return (is_only_read || !self.run().contains(&changed_ns)) && state.differs_from(&path, &file);
        }
        if is_stdin && self.earlier.began_ns > 0 {
            return changed_ns > self.earlier.began_ns;
        }
        changed_ns > self.end.time_ns && !(self.end.was_killed && self.run().contains(&created_ns(&file)))
    }

    /// The programs of `--map` are words of shell code, and not among those of the job's record.
    fn is_mapper(&self, name: &Path, file: &Metadata) -> bool {
        let is_script = SCRIPT_EXTENSIONS.iter().any(|ending| name.extension() == Some(ending.as_ref()));
        self.record.options.declining_status.is_some() && (is_script || file.mode() & 0o111 != 0)
    }
}

/// When a file, or the link to it, has last changed. Unlike the time of modification, this is not kept by mv, `cp -p` or tar.
fn changed_ns(path: &Path) -> u64 {
    let found = [path.metadata(), path.symlink_metadata()].into_iter().flatten();
    found.map(|file| time_ns(file.ctime(), file.ctime_nsec())).max().unwrap_or(0)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// A file counts as old on a file system that does not keep this time.
fn created_ns(file: &Metadata) -> u64 {
    file.created().map_or(0, epoch_ns)
}
