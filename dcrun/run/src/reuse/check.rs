//! Compares the sources of a job's earlier run with today's.
//!
//! Only the date tells a file that the job has written from one that somebody has edited: the job's own writes lie
//! between the beginning and the end of its run.

use super::names::{
    file_of_subtask, output_name_matches, own_names, reads_own_stdin, shared_names, stdin_name,
};
use super::pipe::PipedInput;
use super::sources::{FileState, locate, modified_ns, noted_name, time_ns};
use super::{HashedFile, OutputFile, RunEnd, Sources};
use crate::prepare::step::StdoutKind;
use dc_model::Subtask;
use dc_model::job::{JobRecord, OriginalStdin, OutputTarget, StdinOption};
use dc_starter::stdio::old_output::epoch_ns;
use dc_sys::files::escaped;
use std::collections::HashMap;
use std::fs::Metadata;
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
    #[error("the pipe on standard input has changed, or is too long or slow to compare")]
    Pipe,
    #[error(
        "the job read its standard input from a pipe, and would find it empty unless you give that again"
    )]
    NoPipe,
    #[error("{} has lost the output of finished subtasks", escaped(.0))]
    OutputGone(PathBuf),
    #[error(
        "the file of > lacks what the job has printed so far; a job with --merge, or >> in each run, keeps that"
    )]
    OutputEmptied,
    #[error("the pipe on standard output would lack that of the finished subtasks, which --merge keeps")]
    OutputPiped,
    #[error("the script's output has lost that of the finished subtasks, which --open-mode=append keeps")]
    LogEmptied,
}

pub(crate) struct SourceCheck<'a> {
    record: &'a JobRecord,
    earlier: Sources,
    end: RunEnd,
    /// The device and inode of the files that are compared by their content, or that dc writes.
    no_inputs: Vec<(u64, u64)>,
    /// Whether the file of each name that was looked up has changed.
    known: HashMap<PathBuf, bool>,
    present_pipe: Option<PipedInput>,
}

impl<'a> SourceCheck<'a> {
    /// The first of these programs that has changed.
    pub(crate) fn changed_program(programs: &[HashedFile]) -> Option<PathBuf> {
        programs.iter().find(|file| file.has_changed()).map(HashedFile::path)
    }

    /// `record` describes the job as it is about to run, and `stdin` is this run's standard input.
    pub(crate) fn new(
        record: &'a JobRecord,
        earlier: Sources,
        end: RunEnd,
        programs: &[HashedFile],
        stdin: &OriginalStdin,
    ) -> Self {
        let mut paths = Vec::from_iter(programs.iter().map(HashedFile::path));
        paths.extend(record.options.merges.iter().map(|merge| merge.path.clone()));
        paths.extend(["/dev/stdout", "/dev/stderr"].map(PathBuf::from));
        let files = paths.iter().filter_map(|path| path.metadata().ok());
        let no_inputs = files.map(|file| (file.dev(), file.ino())).collect();
        let present_pipe = match earlier.pipe {
            None => None,
            Some(PipedInput::Whole(_)) => PipedInput::of(stdin, KNOWN_PIPE_TIMEOUT_MS),
            Some(_) => PipedInput::of(stdin, UNKNOWN_PIPE_TIMEOUT_MS),
        };
        Self { record, earlier, end, no_inputs, known: HashMap::new(), present_pipe }
    }

    /// A change of an input that all subtasks have. `sent` are the files of `--bcast`.
    pub(crate) fn shared_change(&mut self, sent: &[PathBuf]) -> Option<Change> {
        self.first_change([&shared_names(self.record), sent].concat())
    }

    /// A change of an input of one subtask, which has this number or index.
    pub(crate) fn own_change(&mut self, number: u32, subtask: &Subtask) -> Option<Change> {
        if reads_own_stdin(self.record, number) && self.has_pipe_changed() {
            return Some(Change::Pipe);
        }
        if let Some(name) = stdin_name(self.record, number, subtask)
            && !self.known.contains_key(&name)
        {
            self.known.insert(name.clone(), self.has_file_changed(&name, true));
        }
        self.first_change(own_names(self.record, number, subtask))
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

    /// The file of `-o` of a finished subtask, if it was removed or emptied.
    pub(crate) fn lost_output(&self, number: u32, subtask: &Subtask) -> Option<Change> {
        let Some(OutputTarget::File(pattern)) = &self.record.options.streams.stdout else { return None };
        let path = self.record.cwd.join(file_of_subtask(self.record, pattern, number, subtask)?);
        let is_lost = match path.metadata() {
            Ok(file) => file.is_file() && file.len() == 0 && modified_ns(&file) > self.end.time_ns,
            Err(_) => true,
        };
        is_lost.then_some(Change::OutputGone(path))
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

    /// The sources for the run that begins, with what the earlier one has shown.
    pub(crate) fn renewed_sources(&self, sent: &[PathBuf]) -> Sources {
        let mut sources = Sources::observe(self.record, sent);
        for (name, state) in &mut sources.files {
            let FileState::Present { modified_ns, .. } = state else { continue };
            let is_of_run = *modified_ns <= self.end.time_ns || self.end.was_killed;
            match self.earlier.files.iter().find(|(earlier, _)| earlier == name) {
                Some((_, FileState::Absent | FileState::Made)) if is_of_run => *state = FileState::Made,
                _ => {}
            }
        }
        self.renewed_pipe(sources)
    }

    /// A run that gets no pipe, because it needs none, remembers the earlier one for those that follow.
    pub(crate) fn renewed_pipe(&self, mut sources: Sources) -> Sources {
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

    fn first_change(&mut self, names: Vec<PathBuf>) -> Option<Change> {
        for name in names {
            let has_changed = match self.known.get(&name) {
                Some(has_changed) => *has_changed,
                None => self.has_file_changed(&name, false),
            };
            self.known.insert(name.clone(), has_changed);
            if has_changed {
                return Some(Change::File(locate(self.record, &name)));
            }
        }
        None
    }

    /// A file that is gone has not changed: the program may have consumed it, as gzip does.
    fn has_file_changed(&self, name: &Path, is_stdin: bool) -> bool {
        let path = locate(self.record, name);
        let Ok(file) = path.metadata() else { return false };
        if !file.is_file() || self.no_inputs.contains(&(file.dev(), file.ino())) || self.is_restart_file(name)
        {
            return false;
        }
        // Unlike the time of modification, this time is not kept by mv, `cp -p` or tar.
        let status_ns = |file: &Metadata| time_ns(file.ctime(), file.ctime_nsec());
        let changed_ns = status_ns(&file).max(path.symlink_metadata().map_or(0, |link| status_ns(&link)));
        let run = self.earlier.began_ns..=self.end.time_ns;
        let noted = noted_name(self.record, name);
        if let Some((_, state)) = self.earlier.files.iter().find(|(name, _)| *name == noted) {
            let is_only_read = is_stdin || self.is_mapper(name, &file);
            return (is_only_read || !run.contains(&changed_ns)) && state.differs_from(&path, &file);
        }
        if is_stdin && self.earlier.began_ns > 0 {
            return changed_ns > self.earlier.began_ns;
        }
        let is_made_by_run = matches!(file.created(), Ok(time) if run.contains(&epoch_ns(time)));
        changed_ns > self.end.time_ns && !(self.end.was_killed && is_made_by_run)
    }

    /// The programs of `--map` are words of shell code, and not among those of the job's record.
    fn is_mapper(&self, name: &Path, file: &Metadata) -> bool {
        let is_script = SCRIPT_EXTENSIONS.iter().any(|ending| name.extension() == Some(ending.as_ref()));
        self.record.options.declining_status.is_some() && (is_script || file.mode() & 0o111 != 0)
    }

    fn is_restart_file(&self, name: &Path) -> bool {
        let Some(files) = &self.record.options.node.restart_files else { return false };
        files.patterns.iter().any(|pattern| output_name_matches(pattern.as_bytes(), name))
    }
}
