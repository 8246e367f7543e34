//! Checks all files that dc will write for a job against all that it reads, and against each other. Files are compared
//! by what they are, so that neither a link nor another spelling hides one.

use crate::kernel::program;
use crate::own_descriptor::resolve_descriptor;
use crate::request::{NewJobRequest, RunOptions, SubtaskSource};
use crate::reuse::{Members, Places, locate, names_in_arguments};
use dc_model::job::{JobRecord, OriginalStdin, OutputTarget, StdinOption};
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::{Rank, SubtaskId};
use dc_spool::layout;
use dc_sys::files::{AtomicFile, escaped};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

#[derive(Debug, Error)]
#[error("{option} {}: this is {role}, and would be replaced; give another file", escaped(path))]
pub struct OverwriteError {
    option: &'static str,
    path: PathBuf,
    role: String,
}

/// The files of a command that its job's record does not name.
#[derive(Default, Debug)]
pub struct CommandFiles {
    /// Each with its role, as in "the job's list".
    pub reads: Vec<(&'static str, PathBuf)>,
    /// Each with the option that names it.
    pub writes: Vec<(&'static str, PathBuf)>,
    /// Whether the files of `-o` and `-e` must differ from those that the program's arguments name. After a first run
    /// they have the job's own output.
    pub reads_arguments: bool,
}

impl CommandFiles {
    /// The files that each run of a job may name anew. `cwd` is dcrun's directory.
    pub(crate) fn of_run(run_options: &RunOptions, cwd: &Path) -> Self {
        let mut files = Self::default();
        if let Some(file) = &run_options.hostfile {
            files.reads.push(("the host file", cwd.join(file)));
        }
        if let Some(Some(file)) = &run_options.json {
            files.writes.push(("--json", cwd.join(file)));
        }
        if let Some(file) = &run_options.save_cost {
            files.writes.push(("--save-cost", cwd.join(file)));
        }
        files
    }

    pub(crate) fn of_new_job(job: &NewJobRequest, run_options: &RunOptions, cwd: &Path) -> Self {
        let mut files = Self { reads_arguments: true, ..Self::of_run(run_options, cwd) };
        let mut read = |role, file: &Path| {
            let file = if file == "-" { Path::new("/dev/stdin") } else { file };
            files.reads.push((role, cwd.join(file)));
        };
        match &job.work {
            SubtaskSource::Plain => {}
            SubtaskSource::Domain { file, .. } => read("the job's domain", file),
            SubtaskSource::Weights { file } => read("the file of --weights", file),
            SubtaskSource::List { file, .. } | SubtaskSource::Commands { file } => {
                read("the job's list", file)
            }
            SubtaskSource::Pieces(map) => map.files.iter().for_each(|file| read("the job's input", file)),
        }
        job.nodes.bcast.iter().for_each(|file| read("a file of --bcast", file));
        if let Some(sending) = crate::prepare::map::with_programs_sent(job, cwd) {
            sending.nodes.bcast.iter().for_each(|file| read("a program of the job", file));
        }
        if let Some(recipe) = job.recipe.as_ref().filter(|name| name.contains('/') || name.ends_with(".toml"))
        {
            read("the job's recipe", Path::new(recipe));
        }
        for file in &job.files_of_recipe {
            read("the job's input", &job.chdir.clone().unwrap_or_default().join(file));
        }
        if let Some(directory) = &job.chain.start_from {
            read("the state of --start-from", &directory.join(layout::STATE_FILE));
        }
        if let Some(directory) = &job.chain.save_state {
            files.writes.push(("--save-state", cwd.join(directory).join(layout::STATE_FILE)));
        }
        if let Some(file) = &job.split_options.picture {
            files.writes.push(("--picture", cwd.join(file)));
        }
        if let Some(directory) = &run_options.spool {
            files.writes.push(("--spool", cwd.join(directory).join(layout::JOB_FILE)));
        }
        files
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum FileId {
    Existing {
        device: u64,
        inode: u64,
    },
    /// The path, without links, that a file will have.
    Future(PathBuf),
}

/// Returns `None` for a pipe or a device, in which nothing is replaced.
fn identify(path: &Path) -> Option<FileId> {
    if let Ok(found) = path.metadata() {
        let is_stored = found.is_file() || found.is_dir();
        return is_stored.then(|| FileId::Existing { device: found.dev(), inode: found.ino() });
    }
    let target = AtomicFile::resolve_symlinks(path).ok()?;
    match target.parent()?.canonicalize() {
        Ok(directory) => Some(FileId::Future(directory.join(target.file_name()?))),
        Err(_) => Some(FileId::Future(target)),
    }
}

/// The files that must not be written, each with its role.
#[derive(Default)]
struct UsedFiles {
    roles: BTreeMap<FileId, String>,
    has_directory: bool,
}

impl UsedFiles {
    fn add(&mut self, role: &str, path: &Path) {
        self.has_directory |= path.is_dir();
        if let Some(id) = identify(path) {
            self.roles.entry(id).or_insert_with(|| role.to_owned());
        }
    }

    fn check_write(&self, option: &'static str, path: &Path) -> Result<(), OverwriteError> {
        let mut role = identify(path).and_then(|id| self.roles.get(&id)).cloned();
        // A directory, such as a Zarr store, is read with all files in it.
        if role.is_none()
            && self.has_directory
            && let Ok(real) = path.canonicalize()
        {
            let of_directory = real.ancestors().skip(1).find_map(|above| self.roles.get(&identify(above)?));
            role = of_directory.map(|role| format!("part of {role}"));
        }
        match role {
            // An open descriptor of this command, such as /dev/stdout, is written without being emptied.
            Some(role) if resolve_descriptor(path).is_none() => {
                Err(OverwriteError { option, path: path.to_owned(), role })
            }
            _ => Ok(()),
        }
    }
}

/// Refuses a job for which dc would replace a file that it reads, or that it writes for another option.
///
/// # Errors
/// For the first file that would be replaced.
pub fn check_overwrites(record: &JobRecord, mut files: CommandFiles) -> Result<(), OverwriteError> {
    add_files_of_record(record, &mut files);
    let streams = &record.options.streams;
    let mut outputs = Vec::new();
    for (option, target) in [("-o", &streams.stdout), ("-e", &streams.stderr)] {
        if let Some(OutputTarget::File(pattern)) = target
            && outputs.iter().all(|(_, other)| *other != pattern)
        {
            outputs.push((option, pattern));
        }
    }
    if files.writes.is_empty() && outputs.is_empty() {
        return Ok(());
    }

    let mut used = UsedFiles::default();
    for (role, path) in &files.reads {
        used.add(role, path);
    }
    if let StdinOption::File(pattern) = &streams.stdin {
        files_of_pattern(record, pattern).for_each(|path| used.add("the job's standard input", &path));
    }
    let mut with_content = BTreeMap::new();
    let mut note_content = |option: &'static str, path: &Path| {
        if let Ok(file) = path.metadata()
            && file.is_file()
            && file.len() > 0
            && resolve_descriptor(path).is_none()
        {
            with_content.insert((file.dev(), file.ino()), (option, path.to_owned()));
        }
    };
    for (option, path) in &files.writes {
        used.check_write(option, path)?;
        note_content(option, path);
        if !path.is_dir() {
            used.add(&format!("the output of {option}"), path);
        }
    }
    // Ranks may share their files, and so may -o and -e.
    for (option, pattern) in outputs {
        for path in files_of_pattern(record, pattern) {
            used.check_write(option, &path)?;
            if files.reads_arguments {
                note_content(option, &path);
            }
        }
    }
    // A large sweep has many names, which are looked up only if something would be lost.
    if !with_content.is_empty() {
        let mut names = Vec::from_iter(names_in_arguments(record));
        let patterns = names.iter().filter(|name| !locate(record, name).exists());
        let matches = patterns.filter_map(|name| Members::of(Places::of_job(record), name, usize::MAX));
        let matches = Vec::from_iter(matches.flat_map(|members| members.files));
        names.extend(matches);
        for name in names {
            if let Ok(file) = locate(record, &name).metadata()
                && let Some((option, path)) = with_content.remove(&(file.dev(), file.ino()))
            {
                return Err(OverwriteError {
                    option,
                    path,
                    role: "named in the program's arguments".to_owned(),
                });
            }
        }
    }
    Ok(())
}

fn add_files_of_record(record: &JobRecord, files: &mut CommandFiles) {
    let options = &record.options;
    if record.kernel.path.is_absolute() {
        files.reads.push(("the job's program", record.kernel.path.clone()));
    }
    for file in &record.programs {
        files.reads.push(("a program of the job", file.path.clone()));
    }
    // The record of a step of srun has no such programs.
    let argv = Vec::from_iter(record.argv.iter().map(|word| OsStr::from_bytes(word).to_owned()));
    if let Some(script) = program::find_wrapped_program(&argv, &record.cwd) {
        files.reads.push(("a program of the job", script));
    }
    if let Some(domain) = &record.domain {
        files.reads.push(("the job's domain", domain.file.path.clone()));
    }
    if let Some(container) = &options.node.container
        && Path::new(&container.image).is_file()
    {
        files.reads.push(("the job's container image", container.image.clone().into()));
    }
    for pattern in options.node.restart_files.iter().flat_map(|files| &files.patterns) {
        let path = record.cwd.join(pattern);
        // A directory of saves may hold logs too.
        if !path.is_dir() {
            files.reads.push(("a restart file of the job", path));
        }
    }
    if let OriginalStdin::File { path, .. } = &options.streams.original_stdin {
        files.reads.push(("the job's standard input", path.clone()));
    }
    if options.declining_status.is_some() {
        let entries = record.subtasks.iter().flat_map(|subtask| subtask.args.iter());
        let mut names = Vec::from_iter(entries.filter_map(|entry| entry.strip_prefix(b"\0DC_MAP_FILE=")));
        names.dedup();
        for name in names {
            files.reads.push(("the job's input", record.cwd.join(OsStr::from_bytes(name))));
        }
    }
    if let Some(items) = &options.items {
        let input = items.input.clone().unwrap_or_else(|| "/dev/stdin".into());
        files.reads.push(("the file of the items", input));
        files.writes.extend(items.output.clone().map(|path| ("--merge", path)));
    }
    for merge in &options.merges {
        if !merge.kind.is_command() {
            files.writes.push(("--merge", merge.path.clone()));
            continue;
        }
        for argv in program::commands_in(merge.path.as_os_str().as_bytes()) {
            let script = program::find_wrapped_program(&argv, &record.cwd);
            files.reads.extend(script.map(|path| ("a program of the merge", path)));
        }
    }
}

/// The files that a pattern of `-o`, `-e` or `-i` names on this host. The job's number is not known yet, and counts as 0.
fn files_of_pattern(record: &JobRecord, text: &[u8]) -> impl Iterator<Item = PathBuf> {
    let pattern = FilePattern::parse(text).ok();
    let mut values = PatternValues { name: record.name.clone().into_bytes(), ..PatternValues::default() };
    let mut count = 1;
    if let Some(pattern) = &pattern {
        if pattern.has_user_placeholder() {
            values.user = dc_client::user_name(nix::unistd::getuid()).into_bytes();
        }
        if pattern.is_per_node() {
            let host = crate::process_env::local_host_name();
            values.host = host.split('.').next().unwrap_or_default().into();
        }
        // A name with the job's number is new, however many of them there are.
        if (pattern.is_per_subtask() || pattern.is_per_rank() || pattern.has_column())
            && !pattern.is_per_job()
        {
            count = usize::MAX;
        }
    }
    (0..).zip(record.subtasks.iter().take(count)).filter_map(move |(number, subtask)| {
        values.row = subtask.args.clone();
        let index = match &record.options.array {
            Some(array) => array.index(SubtaskId(number))?,
            None => number,
        };
        let rank = Rank(number % record.options.ranks.max(1));
        let name = pattern.as_ref()?.expand(&values, rank, SubtaskId(index)).ok()?;
        Some(record.cwd.join(OsStr::from_bytes(&name)))
    })
}
