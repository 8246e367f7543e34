//! `--skip-if-done`: a step that has succeeded is skipped in the later runs of its script. dc's scheduler journals
//! such steps; inside Slurm a file has them.

use super::calls::{self, CallIdentity, CommandCalls, Settings, format_settings, parse_settings};
use super::script_run::ScriptRun;
use super::slurm_record::SlurmJobRecord;
use super::tmpdir::{contains, without_tmpdir_name};
use super::{hash_variables, input_fingerprints, log_of_run};
use crate::kernel::find_kernel;
use crate::messages;
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, RunOptions, Verbosity};
use crate::reuse::{
    Members, OutputFile, Places, StdoutKind, file_fingerprint, names_of_any_subtask, output_name_matches,
    peek_piped_input, redirected_names,
};
use crate::signals::has_received;
use dc_client::ClusterError;
use dc_model::Subtask;
use dc_model::args::SubtaskArgEntry;
use dc_model::cluster::script_run::DoneStep;
use dc_model::job::{OutputTarget, StdinOption};
use dc_model::node::tmpdir::TMPDIR_VARIABLES;
use dc_sys::hash::hash64;
use nix::sys::signal::Signal;
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use thiserror::Error;

/// How long the writer of a step's standard input gets to finish.
const PIPE_WRITER_TIMEOUT_MS: u16 = 5000;
const READ_MEMBERS_MAX: usize = 128;
/// The record of a step has room for this many.
const WRITTEN_FILES_MAX: usize = 6;

#[derive(Debug, Error)]
pub enum SkipError {
    #[error("--skip-if-done: cannot ask which steps have succeeded: {0}")]
    Scheduler(#[from] ClusterError),
    #[error("--skip-if-done: cannot use the list of the script's steps: {0}")]
    File(#[from] io::Error),
}

#[derive(Debug)]
enum DoneStepStore {
    Scheduler(Box<ScriptRun>),
    Slurm(SlurmJobRecord),
}

/// What is recorded of a step that has succeeded, besides its command.
#[derive(Debug)]
struct StepDetails {
    call: CallIdentity,
    /// A hash of the declared inputs; 0 if they cannot be compared.
    inputs: u64,
    /// Identifies the temporary directory that the step has worked in; 0 if it named none.
    tmpdir: u64,
    has_left_temporary_files: bool,
    /// A hash of the program's file; 0 if it is unknown.
    program: u64,
    /// A bit for each of the files that the arguments name, set if the step has left it as it was.
    read_files: u128,
    /// A hash of those files.
    read_files_hash: u64,
    /// The [`output_size`] at the step's end.
    output_size: u64,
    /// The length of the file of `>>` at the step's end; 0 if the step has added nothing.
    appended_size: u64,
    /// [`SkippableStep::hash_left_files`] at the step's end; 0 if it is unknown.
    left_files_hash: u64,
    /// A bit for each of the named files that the step has made.
    made_files: u128,
    /// For the first of the others that the step has written, the [`state_hash`] from before that.
    overwritten_states: Vec<u64>,
}

impl StepDetails {
    fn to_line(&self) -> String {
        let Self { call, inputs, tmpdir, has_left_temporary_files, program, made_files, .. } = self;
        let settings = format_settings(&call.settings);
        let of_first = format_settings(&call.settings_of_first);
        let overwritten = String::from_iter(self.overwritten_states.iter().map(|state| format!(" {state}")));
        format!(
            "{} {inputs} {tmpdir} {has_left_temporary_files} {program} {settings} {of_first} {} {} {} {} {} {made_files}{overwritten}",
            call.position,
            self.read_files,
            self.read_files_hash,
            self.output_size,
            self.appended_size,
            self.left_files_hash
        )
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let position = words.next()?.parse().ok()?;
        let inputs = words.next()?.parse().ok()?;
        let tmpdir = words.next()?.parse().ok()?;
        let has_left_temporary_files = words.next()?.parse().ok()?;
        let program = words.next()?.parse().ok()?;
        let settings = parse_settings(words.next().unwrap_or_default());
        let settings_of_first = parse_settings(words.next().unwrap_or_default());
        let call = CallIdentity { position, settings, settings_of_first };
        let read_files = words.next().unwrap_or("0").parse().ok()?;
        let read_files_hash = words.next().unwrap_or("0").parse().ok()?;
        let output_size = words.next().unwrap_or("0").parse().ok()?;
        let appended_size = words.next().unwrap_or("0").parse().ok()?;
        let left_files_hash = words.next().unwrap_or("0").parse().ok()?;
        let made_files = words.next().unwrap_or("0").parse().ok()?;
        let overwritten_states = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        Some(Self {
            left_files_hash,
            made_files,
            overwritten_states,
            appended_size,
            call,
            inputs,
            tmpdir,
            has_left_temporary_files,
            program,
            read_files,
            read_files_hash,
            output_size,
        })
    }
}

pub(crate) enum SkipDecision {
    Skip,
    /// The step runs, and later runs skip it if it succeeds.
    RunAndRecord(Box<SkippableStep>),
    /// There is no script that could run again.
    Run,
}

#[derive(Debug)]
pub(crate) struct SkippableStep {
    store: DoneStepStore,
    calls_log: PathBuf,
    command: u64,
    call: usize,
    inputs: u64,
    tmpdir: u64,
    program: u64,
    /// The files that the arguments may name, each with its fingerprint at the step's start.
    named_files: Vec<(PathBuf, Option<String>)>,
    /// The names that have no bit in the step's record.
    further_names: Vec<PathBuf>,
    cwd: PathBuf,
    /// The pattern of `-o`, with its directory.
    output: Option<PathBuf>,
    merged_files: Vec<PathBuf>,
    /// The length of the file of `>>` at the step's start.
    appended_before: u64,
    temporary_file_count: usize,
    began: Instant,
    /// When dcrun's own `--signal` is due at the earliest.
    warning_after: Option<Duration>,
}

/// Decides about a step with `--skip-if-done`, and says why if it had succeeded. `job` is missing if a resume does not
/// compare it.
///
/// # Errors
/// If it is unknown whether the step has succeeded. To run it again could destroy results.
pub(crate) fn decide(
    kernel: &[OsString],
    job: Option<&NewJobRequest>,
    rows: &[Subtask],
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<SkipDecision, SkipError> {
    let (store, calls_log) = if let Some((script, log)) = ScriptRun::find(at).zip(log_of_run("calls", at)) {
        (DoneStepStore::Scheduler(Box::new(script)), log)
    } else if let Some(record) = SlurmJobRecord::open(at)? {
        let log = record.calls_log();
        (DoneStepStore::Slurm(record), log)
    } else {
        return Ok(SkipDecision::Run);
    };
    let reads_stdin = job
        .is_none_or(|job| !matches!(job.options.streams.stdin, StdinOption::Nowhere | StdinOption::File(_)));
    let Some(piped) = (if reads_stdin { peek_piped_input(PIPE_WRITER_TIMEOUT_MS) } else { Some(Vec::new()) })
    else {
        messages::print_message(
            "--skip-if-done has no effect: its standard input is a long or slow pipe; use a file",
        );
        return Ok(SkipDecision::Run);
    };
    let variables = named_variables(kernel, at);
    let identity = format!("{kernel:?} {:?} {variables:?} {piped:?} {:?}", at.cwd, output_options());
    let command = hash64(&without_tmpdir_name(identity.as_bytes(), at));
    let calls = CommandCalls::add(&calls_log, command, &settings(at))?;
    let lines = match &store {
        DoneStepStore::Slurm(record) => record.done_steps(command)?,
        DoneStepStore::Scheduler(script) => match script.state(Some(command)) {
            Ok(state) => state.done_steps,
            Err(ClusterError::Refused { text, .. }) => {
                messages::print_message(&format!("--skip-if-done has no effect: {text}"));
                return Ok(SkipDecision::Run);
            }
            Err(error) => return Err(error.into()),
        },
    };
    let inputs = match job.and_then(|job| input_fingerprints(job, &at.cwd)) {
        Some(fingerprints) => hash64(fingerprints.join("\n").as_bytes()),
        None => 0,
    };
    let warning = run_options.time_limit.zip(run_options.warning);
    let cwd = at.cwd.join(job.and_then(|job| job.chdir.clone()).unwrap_or_default());
    let output = match job.and_then(|job| job.options.streams.stdout.as_ref()) {
        Some(OutputTarget::File(pattern)) => Some(cwd.join(OsStr::from_bytes(pattern))),
        _ => None,
    };
    let merges = job.iter().flat_map(|job| &job.options.merges).filter(|merge| !merge.kind.is_command());
    let mut names = names_of_step(kernel, rows);
    let further_names = names.split_off(names.len().min(u128::BITS as usize));
    let step = Box::new(SkippableStep {
        further_names,
        merged_files: merges.map(|merge| at.cwd.join(&merge.path)).collect(),
        appended_before: appended_size(),
        store,
        calls_log,
        command,
        call: calls.last(),
        inputs,
        tmpdir: identify_used_tmpdir(at).unwrap_or(0),
        program: job.and_then(|job| hash_program(job, at)).unwrap_or(0),
        named_files: names.into_iter().map(|name| (name.clone(), fingerprint(&name, &cwd))).collect(),
        cwd,
        output,
        temporary_file_count: count_temporary_files(at),
        began: Instant::now(),
        warning_after: warning
            .map(|(limit, warning)| limit.saturating_sub(Duration::from_millis(warning.before_ms))),
    });
    let finished: Vec<StepDetails> = lines.iter().filter_map(|line| StepDetails::parse(line)).collect();
    let identities: Vec<&CallIdentity> = finished.iter().map(|done| &done.call).collect();
    let Some(index) = calls.find_same(step.call, &identities) else {
        return Ok(SkipDecision::RunAndRecord(step));
    };
    let done = &finished[index];
    if let Some(why) = step.reason_to_repeat(done) {
        messages::print_message(&format!("this step had succeeded, and runs again: {why}"));
        return Ok(SkipDecision::RunAndRecord(step));
    }
    if run_options.verbosity > Verbosity::Quiet {
        messages::print_message("this step is skipped: it has succeeded in an earlier run of the script");
    }
    Ok(SkipDecision::Skip)
}

impl SkippableStep {
    fn reason_to_repeat(&self, done: &StepDetails) -> Option<&'static str> {
        let differs = |earlier: u64, present: u64| earlier != present && earlier != 0 && present != 0;
        let read_files_hash = self.hash_files(done.read_files).unwrap_or(0);
        let output_size = self.output.as_deref().map_or(0, output_size);
        let is_undone = |(index, (_, now)): (usize, &(PathBuf, Option<String>))| match now {
            Some(now) => done.overwritten_states.contains(&state_hash(index, now)),
            None => done.made_files >> index & 1 == 1,
        };
        if done.tmpdir != self.tmpdir {
            Some("it worked in the TMPDIR of an earlier run")
        } else if done.has_left_temporary_files {
            Some("the files that it left in TMPDIR are gone")
        } else if differs(done.program, self.program) {
            Some("its program has changed")
        } else if differs(done.inputs, self.inputs) || differs(done.read_files_hash, read_files_hash) {
            Some("its input has changed")
        } else if output_size < done.output_size {
            Some("its file of -o has lost output")
        } else if self.appended_before < done.appended_size {
            Some("its file of >> has lost output")
        } else if !self.merged_files.iter().all(|file| file.exists()) {
            Some("its merged file is gone")
        } else if differs(done.left_files_hash, self.hash_left_files()) {
            Some("its merged file or a file of its rows has changed")
        } else if self.named_files.iter().enumerate().any(is_undone) {
            Some("a file that it has written is gone, or is again as it was before")
        } else if self.output.is_none() && is_output_collected() {
            Some("its output goes into a pipe or a file of >; with -o or >> it would be skipped")
        } else {
            None
        }
    }

    /// A hash of the merged files and of the further named ones, which must stay as the step has left them.
    fn hash_left_files(&self) -> u64 {
        let merged = Vec::from_iter(self.merged_files.iter().map(|file| file_fingerprint(file)));
        let further = self.further_names.iter().filter_map(|name| self.cwd.join(name).metadata().ok());
        let further = Vec::from_iter(
            further.filter(Metadata::is_file).map(|file| (file.len(), file.mtime(), file.mtime_nsec())),
        );
        hash64(format!("{merged:?} {further:?}").as_bytes())
    }

    /// A hash of the named files whose bits are set. `None` if one is gone, as when a later step has consumed it.
    fn hash_files(&self, bits: u128) -> Option<u64> {
        let mut text = String::new();
        for (bit, (_, fingerprint)) in self.named_files.iter().enumerate() {
            if bits >> bit & 1 == 1 {
                text.push_str(fingerprint.as_ref()?);
            }
        }
        Some(hash64(text.as_bytes()))
    }

    /// Records the step's success, or says why a later run will repeat it.
    pub(crate) fn on_succeeded(self, at: &ProcessEnv) {
        // Many programs save at such a signal, and exit with status 0 before their work is done.
        let was_signalled = has_received(Signal::SIGUSR1)
            || has_received(Signal::SIGUSR2)
            || self.warning_after.is_some_and(|after| self.began.elapsed() >= after);
        let why = if was_signalled {
            // The log was written at this step's start, so a failure here is unlikely, and leaves nothing to do.
            let _ = calls::note_signal(&self.calls_log);
            "it has got a signal, and may have stopped early".to_owned()
        } else if calls::has_signal(&self.calls_log) {
            "an earlier step has got a signal, and may have left it unfinished data".to_owned()
        } else {
            match self.record(at) {
                Ok(()) => return,
                Err(SkipError::Scheduler(error)) => error.to_string(),
                Err(error) => error.to_string(),
            }
        };
        messages::print_message(&format!("a later run of the script will not skip this step: {why}"));
    }

    fn record(&self, at: &ProcessEnv) -> Result<(), SkipError> {
        let mut read_files = 0;
        let mut made_files = 0;
        let mut overwritten_states = Vec::new();
        for (bit, (path, at_start)) in self.named_files.iter().enumerate() {
            match (at_start, fingerprint(path, &self.cwd)) {
                (Some(before), Some(after)) if *before == after => read_files |= 1 << bit,
                (Some(before), _) => overwritten_states.push(state_hash(bit, before)),
                (None, Some(_)) => made_files |= 1 << bit,
                (None, None) => {}
            }
        }
        overwritten_states.truncate(WRITTEN_FILES_MAX);
        let details = StepDetails {
            // Calls that run side by side may have started since this one.
            call: CommandCalls::read(&self.calls_log, self.command)?.identity(self.call),
            inputs: self.inputs,
            tmpdir: self.tmpdir,
            has_left_temporary_files: count_temporary_files(at) > self.temporary_file_count,
            program: self.program,
            left_files_hash: self.hash_left_files(),
            made_files,
            overwritten_states,
            read_files,
            read_files_hash: self.hash_files(read_files).unwrap_or(0),
            output_size: self.output.as_deref().map_or(0, output_size),
            appended_size: Some(appended_size()).filter(|size| *size > self.appended_before).unwrap_or(0),
        };
        let step = DoneStep { command: self.command, details: details.to_line() };
        match &self.store {
            DoneStepStore::Scheduler(script) => script.record_done_step(&step)?,
            DoneStepStore::Slurm(record) => record.add_done_step(&step)?,
        }
        Ok(())
    }
}

/// Stands for one state of the named file with this index.
fn state_hash(index: usize, fingerprint: &str) -> u64 {
    hash64(format!("{index} {fingerprint}").as_bytes())
}

fn hash_program(job: &NewJobRequest, at: &ProcessEnv) -> Option<u64> {
    let program = find_kernel(job, at).ok()?;
    Some(hash64(file_fingerprint(&program)?.as_bytes()))
}

/// The names that a word has as `$NAME` or `${NAME}`.
pub(crate) fn variable_names_in(word: &[u8]) -> impl Iterator<Item = &[u8]> {
    word.split(|byte| *byte == b'$').skip(1).filter_map(|after_dollar| {
        let text = after_dollar.strip_prefix(b"{").unwrap_or(after_dollar);
        text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').next()
    })
}

/// The variables that the command line names. They are arguments in all but form.
fn named_variables<'a>(kernel: &[OsString], at: &'a ProcessEnv) -> Vec<&'a (OsString, OsString)> {
    let mut names = Vec::new();
    for word in kernel {
        names.extend(variable_names_in(word.as_bytes()));
    }
    // These differ from run to run.
    names.retain(|name| !name.starts_with(b"DC_") && !name.starts_with(b"SLURM") && *name != b"HOSTNAME");
    let mut variables: Vec<_> = at.vars.iter().filter(|(name, _)| names.contains(&name.as_bytes())).collect();
    variables.sort();
    variables
}

/// dcrun's `-o` and `-e` with their files, as typed.
fn output_options() -> Vec<OsString> {
    let words: Vec<OsString> = std::env::args_os().collect();
    let mut options = Vec::new();
    for (at, word) in words.iter().enumerate() {
        let bytes = word.as_bytes();
        if matches!(bytes, b"-o" | b"-e" | b"--output" | b"--error") {
            options.extend(words.get(at + 1).cloned());
        } else if ["-o", "--output=", "--error="].iter().any(|name| bytes.starts_with(name.as_bytes())) {
            options.push(word.clone());
        }
    }
    options
}

/// The names in the arguments of a step and of its rows.
fn names_of_step(kernel: &[OsString], rows: &[Subtask]) -> Vec<PathBuf> {
    let env = std::env::vars_os().map(|(name, value)| [name.as_bytes(), value.as_bytes()].join(&b'='));
    let env = Vec::from_iter(env);
    let typed = || kernel.iter().skip(1).map(|word| word.as_bytes());
    let mut names = Vec::from_iter(typed().flat_map(|word| names_of_any_subtask(word, &env)));
    let mut seen = HashSet::<PathBuf>::from_iter(names.iter().cloned());
    let of_rows = rows.iter().flat_map(|row| row.args.iter()).filter_map(|entry| match entry.into() {
        SubtaskArgEntry::Argument(word) => Some(word),
        _ => None,
    });
    for word in typed().chain(of_rows) {
        let more = names_of_any_subtask(word, &env).into_iter().chain(redirected_names(word, &env));
        names.extend(more.filter(|name| seen.insert(name.clone())));
    }
    names
}

/// What shows a change of a file, or of the files of a directory or pattern. Only the first of those are read.
fn fingerprint(name: &Path, cwd: &Path) -> Option<String> {
    let home = std::env::home_dir();
    let places = Places { cwd, home: home.as_deref() };
    let Some(mut members) = Members::of(places, name, usize::MAX) else {
        return file_fingerprint(&places.path_of(name));
    };
    members.files.sort();
    let mut text = String::new();
    for (index, member) in members.files.iter().enumerate() {
        let path = places.path_of(member);
        let Ok(file) = path.metadata() else { continue };
        let state = match index < READ_MEMBERS_MAX {
            true => file_fingerprint(&path).unwrap_or_default(),
            false => format!("{} {:?}", file.len(), file.modified().ok()),
        };
        text.push_str(&format!("{:?} {state}\n", member.file_name()));
    }
    (!text.is_empty()).then(|| hash64(text.as_bytes()).to_string())
}

/// The number of the files of a pattern plus their bytes, which shrinks if one is removed or emptied.
fn output_size(pattern: &Path) -> u64 {
    let Some((directory, name)) = pattern.parent().zip(pattern.file_name()) else { return 0 };
    let mut size = 0;
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        if output_name_matches(name.as_bytes(), Path::new(&entry.file_name()))
            && let Ok(file) = entry.metadata()
            && file.is_file()
        {
            size += 1 + file.len();
        }
    }
    size
}

/// The length of the file on standard output if the script has opened it by `>>`, and otherwise 0.
fn appended_size() -> u64 {
    match nix::sys::stat::fstat(io::stdout()) {
        Ok(file) if StdoutKind::of_this_process() == StdoutKind::AppendedData => file.st_size.unsigned_abs(),
        _ => 0,
    }
}

/// Whether standard output is a pipe or a file that the shell has emptied, and not the script's log.
fn is_output_collected() -> bool {
    match OutputFile::at_start() {
        Some(file) => !file.is_appended,
        None => StdoutKind::of_this_process() == StdoutKind::Data,
    }
}

fn settings(at: &ProcessEnv) -> Settings {
    let mut settings: Settings = hash_variables(at).into_iter().collect();
    for word in std::env::args_os().enumerate() {
        settings.insert(hash64(&without_tmpdir_name(format!("{word:?}").as_bytes(), at)));
    }
    settings
}

/// Identifies the temporary directory that the step's directory, command line or output is in. A directory that was
/// made again under the same name is another one.
fn identify_used_tmpdir(at: &ProcessEnv) -> Option<u64> {
    let mut words: Vec<OsString> = std::env::args_os().skip(1).collect();
    words.extend(std::fs::read_link("/proc/self/fd/1").map(OsString::from));
    for name in TMPDIR_VARIABLES.into_iter().chain(["TMPDIR"]) {
        let Some(tmpdir) = at.var(name).map(Path::new).filter(|path| path.is_absolute()) else { continue };
        let is_named = |word: &OsString| {
            let spellings = [format!("${name}"), format!("${{{name}"), tmpdir.display().to_string()];
            spellings.iter().any(|spelling| contains(word.as_bytes(), spelling.as_bytes()))
        };
        let directory = if tmpdir.canonicalize().is_ok_and(|real| at.cwd.starts_with(real)) {
            &at.cwd
        } else if words.iter().any(is_named) {
            tmpdir
        } else {
            continue;
        };
        let found = directory.metadata().ok()?;
        return Some(hash64(format!("{directory:?} {} {:?}", found.ino(), found.created().ok()).as_bytes()));
    }
    None
}

/// The number of entries in the TMPDIR that dc has made for this run.
fn count_temporary_files(at: &ProcessEnv) -> usize {
    let Some(tmpdir) = at.var(TMPDIR_VARIABLES[0]) else { return 0 };
    match std::fs::read_dir(tmpdir) {
        Ok(entries) => entries.count(),
        Err(_) => 0,
    }
}
