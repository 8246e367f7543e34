//! Saves the command of a new job. In a rerun it also chooses the rows that are kept, and says so.

use super::kept_rows::{KeptRows, RowFate, final_rows};
use super::{RerunError, RerunOrder, environment, followers};
use crate::kernel::program::{commands_in, find_wrapped_program};
use crate::rerun_store;
use crate::rerun_store::{SavedInput, SavedJob, room};
use crate::reuse::{Change, HashedFile, MADE_FILES_EXTENSION, MadeFiles, RunEnd, SourceCheck, Sources};
use dc_client::SchedulerTarget;
use dc_model::JobUuid;
use dc_model::cluster::Waits;
use dc_model::format::plural;
use dc_model::job::{FileIdentity, JobRecord, MergeKind};
use dc_spool::result::{Row, RowFile, RowFileWriter, RowState};
use dc_starter::restart_files::found_restart_files;
use dc_sys::files::{escaped, write_private};
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A larger file is not taken for a program.
const SEARCHED_PROGRAM_BYTES_MAX: u64 = 256 << 20;
const DEFAULT_DAYS: u16 = 30;

/// The key of a row with these values.
#[must_use]
pub fn row_key<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let mut bytes = Vec::new();
    for value in values {
        bytes.extend((value.len() as u64).to_le_bytes());
        bytes.extend(value);
    }
    dc_sys::hash::identify_bytes(Path::new(""), &bytes).hash.0
}

/// A job whose command is saved once it has started. Until then, dropping this removes its files.
#[derive(Debug)]
pub struct Recording {
    job: SavedJob,
    /// The job that this one reruns, and the order for that.
    earlier: Option<(SavedJob, &'static RerunOrder)>,
    is_saved: bool,
    /// Whether the job has taken over rows of an earlier one.
    keeps_rows: bool,
    /// The encoded [`Sources`] of the job.
    sources: Vec<u8>,
    /// The files of `--bcast`.
    sent: Vec<PathBuf>,
    /// The lock that keeps others from rerunning the earlier job too.
    _claim: Option<File>,
}

impl Recording {
    /// Returns `None` if commands are not saved, or cannot be: a full or read-only home must not keep a job from
    /// running. That is an error only for a rerun.
    pub fn begin(command: &str, uuid: JobUuid, waits: &Waits) -> Result<Option<Self>, RerunError> {
        let order = RerunOrder::current();
        let days = kept_days()?;
        if days == 0 && order.is_none() {
            return Ok(None);
        }
        let Some(job) = describe_own_command(command, uuid, waits, days.max(1)) else { return Ok(None) };
        let mut recording = Self {
            job,
            earlier: None,
            is_saved: false,
            keeps_rows: false,
            sources: Vec::new(),
            sent: Vec::new(),
            _claim: None,
        };
        let Some(order) = order else { return Ok(Some(recording)) };
        let earlier =
            rerun_store::find(&order.of).ok_or_else(|| RerunError::NotSaved { job: order.of.clone() })?;
        recording._claim = Some(claim_rerun(&earlier)?);
        recording.job.environment = environment::save(&recording.job.directory)?;
        recording.job.options = order.options.clone();
        recording.job.replaces = Some(order.of.clone());
        recording.earlier = Some((earlier, order));
        Ok(Some(recording))
    }

    /// Adds a file whose change makes the job's results outdated.
    pub fn add_program(&mut self, file: &FileIdentity) {
        let file = HashedFile::from(file);
        if !self.job.programs.contains(&file) {
            self.job.programs.push(file);
        }
    }

    /// Adds the sources that the job's record has. `sent` are the files of `--bcast`.
    pub fn add_sources(&mut self, record: &JobRecord, sent: &[PathBuf]) {
        self.sources.clone_from(&record.options.sources);
        self.sent = sent.to_vec();
    }

    /// Refuses a rerun in which work that has to begin anew would start from the restart files of an earlier job.
    /// `begins_anew` tells that by the number of a subtask or task; `None` stands for the whole job.
    fn check_restart_files(
        record: &JobRecord,
        begins_anew: impl Fn(Option<u32>) -> bool,
    ) -> Result<(), RerunError> {
        let Some(options) = &record.options.node.restart_files else { return Ok(()) };
        let mut files = found_restart_files(options, &record.cwd);
        files.retain(|number, _| begins_anew(*number));
        match files.values().next() {
            Some(file) => {
                Err(RerunError::OldRestartFiles { count: files.len(), file: escaped(file).to_string() })
            }
            None => Ok(()),
        }
    }

    /// Like [`Self::check_restart_files`], for a job without rows. Other ranks have other blocks.
    pub(super) fn check_restart_files_of_ranks(&self, record: &JobRecord) -> Result<(), RerunError> {
        let Some((earlier, order)) = &self.earlier else { return Ok(()) };
        let is_outdated = order.all || order.is_outdated;
        let has_other_ranks = order.options.ntasks != earlier.options.ntasks;
        Self::check_restart_files(record, |rank| is_outdated || has_other_ranks && rank.is_some())
    }

    /// Adds the programs that shell code plainly names, as in `./fit`, `python3 fit.py` and `. ./setup.sh`.
    pub fn add_programs_in(&mut self, code: &[u8], cwd: &Path) {
        for argv in commands_in(code) {
            self.add_program_of(&argv, cwd);
        }
    }

    /// Adds the script, program or Python module of the working directory that a command line names.
    pub(super) fn add_program_of(&mut self, argv: &[OsString], cwd: &Path) {
        if let Some(path) = find_wrapped_program(argv, cwd).or_else(|| find_python_module(argv, cwd))
            && self.job.programs.iter().all(|known| known.path() != path)
            && matches!(path.metadata(), Ok(found) if found.len() <= SEARCHED_PROGRAM_BYTES_MAX)
            && let Ok(file) = dc_sys::hash::identify_file(&path)
        {
            self.add_program(&file);
        }
    }

    /// Adds a file of which the job has a copy, so that a resume does not see its changes.
    pub fn add_copied_file(&mut self, file: &FileIdentity) {
        self.job.copied.push(file.into());
    }

    /// Keeps a script that has come from standard input.
    pub fn add_piped_script(&mut self, text: &[u8]) {
        let path = self.job.file("script");
        let is_kept =
            rerun_store::make_directory(&self.job.directory).is_ok() && write_private(&path, text).is_ok();
        self.job.input = if is_kept { SavedInput::File(path.as_path().into(), 0) } else { SavedInput::Pipe };
    }

    pub(super) fn set_input(&mut self, input: SavedInput) {
        self.job.input = input;
    }

    pub(super) fn rows_file(&self) -> Option<PathBuf> {
        if self.job.has_rows { Some(self.job.file("rows")) } else { None }
    }

    #[must_use]
    pub fn is_rerun(&self) -> bool {
        self.earlier.is_some()
    }

    /// Notes that the job is an array whose tasks have their indices as keys. That needs no file.
    pub fn add_plain_tasks(&mut self) {
        self.job.has_rows = true;
    }

    /// Saves the job's rows, after its programs and sources were added. `rows` has a number and a key for each subtask with
    /// cells. Returns for each row whether it is kept from the earlier job. `noun` is the user's word for a row.
    pub fn add_rows(
        &mut self,
        record: &mut JobRecord,
        rows: &[(u32, u128)],
        noun: &str,
    ) -> Result<Vec<bool>, RerunError> {
        let Some((earlier, order)) = &self.earlier else {
            self.job.has_rows = self.write_new_rows(rows).is_ok();
            return Ok(vec![false; rows.len()]);
        };
        self.job.has_rows = true;
        let base = match &order.rows_of {
            Some(uuid) => rerun_store::find(uuid),
            None => job_before_mistake(earlier, rows),
        };
        let earlier = base.as_ref().unwrap_or(earlier);
        let label = earlier.label();
        let count = |count: usize| format!("{count} {noun}{}", plural(count as u64, "", "s"));
        let change = self.describe_change(earlier, order);
        let end = RunEnd::of_file(&earlier.file("done"), false);
        let stdin = &record.options.streams.original_stdin;
        let hashed = [self.job.programs.as_slice(), &self.job.copied].concat();
        let mut check = SourceCheck::new(record, earlier.sources(), end, &hashed, stdin);
        check.made_files = MadeFiles::read(&earlier.file("rows"));
        let keeps_nothing = order.all || !earlier.has_rows || !earlier.file("rows").exists();
        let mut files = None;
        if !keeps_nothing {
            files = Some([RowFile::open(&earlier.file("rows"))?, RowFile::open(&earlier.file("done"))?]);
        }
        let earlier_rows = files.as_ref().map(final_rows).unwrap_or_default();
        let mut kept = KeptRows::pair(&earlier_rows, rows);
        let refusal = |why: String| RerunError::Outdated { job: label.clone(), why };
        if !order.force {
            kept.drop_changed(record, rows, &mut check, &self.sent);
            // If the rows have written that file, a second run would spoil it.
            if let Some(change @ Change::DuringRun(_)) = &kept.first_change {
                return Err(refusal(change.to_string()));
            }
            if let Some(change) = check.doubtful_change() {
                return Err(refusal(change.to_string()));
            }
            if kept.running(rows).any(|number| check.lacks_pipe(number)) {
                return Err(RerunError::NeedsInput { job: label });
            }
        }
        if !order.force && kept.count() > 0 {
            let merges = &record.options.merges;
            let marks_older_rows =
                !merges.is_empty() && merges.iter().all(|merge| merge.kind == MergeKind::Table);
            if let Some(change) = change.as_ref().filter(|_| !marks_older_rows) {
                return Err(refusal(change.clone()));
            }
            if let Some(change) = check.lost_stdout(order.output, false) {
                return Err(refusal(change.to_string()));
            }
        }
        let is_new = |fate: &RowFate| !matches!(fate, RowFate::Kept(_) | RowFate::NotDone);
        let new_rows = rows.iter().zip(&kept.fates).filter(|(_, fate)| is_new(fate));
        let new_rows = HashSet::<u32>::from_iter(new_rows.map(|((number, _), _)| *number));
        Self::check_restart_files(record, |number| number.is_some_and(|it| new_rows.contains(&it)))?;
        let sources = check.renewed_sources(Sources::of_job(record));
        let made_files = check.made_files;
        sources.store_in(record);
        self.sources.clone_from(&record.options.sources);
        if keeps_nothing {
            self.job.repeats_current_rows = earlier.has_rows && !order.is_follower && change.is_none();
            self.write_new_rows(rows)?;
            order.say(&format!("rerun of job {label}: keeps nothing, and runs {}", count(rows.len())));
            return Ok(vec![false; rows.len()]);
        }
        let mut writer = self.create_rows_file()?;
        let mut outdated = 0;
        for (&(number, key), fate) in rows.iter().zip(&kept.fates) {
            let RowFate::Kept(position) = *fate else {
                writer.push(Row { key, number, state: RowState::ToRun })?;
                continue;
            };
            let (_, file, stored) = earlier_rows[position];
            let state = if change.is_some() { RowState::Outdated } else { stored.row.state };
            outdated += usize::from(state == RowState::Outdated);
            writer.push_copy(Row { key, number, state }, file, stored)?;
        }
        made_files.write(&self.job.file("rows"))?;
        writer.commit(true)?;
        self.keeps_rows = kept.count() > 0;
        order.say(&format!("rerun of job {label}: keeps {}{}", count(kept.count()), kept.describe_running()));
        kept.first_change.iter().for_each(|change| order.say(&change.to_string()));
        if kept.dropped > 0 {
            order.say(&format!("it drops the results of {} that it no longer has", count(kept.dropped)));
        }
        if outdated > 0 {
            let what = change.unwrap_or_else(|| "the program has changed".to_owned());
            crate::messages::print_message(&format!(
                "{what}, and {outdated} of the kept {noun}s ran before that: dcrun --rerun {label} --all runs all again"
            ));
        }
        Ok(kept.fates.iter().map(|fate| matches!(fate, RowFate::Kept(_))).collect())
    }

    fn create_rows_file(&self) -> Result<RowFileWriter, RerunError> {
        rerun_store::make_directory(&self.job.directory).map_err(RerunError::file(&self.job.directory))?;
        let replaced = self.job.replaces.as_deref().unwrap_or_default();
        write_private(&self.job.file(room::UNFINISHED), replaced.as_bytes())?;
        Ok(RowFileWriter::create(&self.job.file("rows"))?)
    }

    fn write_new_rows(&self, rows: &[(u32, u128)]) -> Result<(), RerunError> {
        let mut writer = self.create_rows_file()?;
        for &(number, key) in rows {
            writer.push(Row { key, number, state: RowState::ToRun })?;
        }
        // A step has the same uuid in each run of its script.
        for extension in ["done", MADE_FILES_EXTENSION] {
            let _ = std::fs::remove_file(self.job.file(extension));
        }
        Ok(writer.commit(false)?)
    }

    /// Says what makes all results of the earlier job outdated, if anything does.
    fn describe_change(&self, earlier: &SavedJob, order: &RerunOrder) -> Option<String> {
        // The first program may be found elsewhere today.
        let other = self.job.programs.first().filter(|file| !earlier.programs.contains(file));
        if let Some(path) = SourceCheck::changed_program(&earlier.programs).or(other.map(HashedFile::path)) {
            return Some(Change::File(path).to_string());
        }
        if order.has_exports && earlier.environment != self.job.environment {
            return Some("the environment has changed".to_owned());
        }
        None
    }

    /// Saves the command of a job that has started, or that a scheduler has accepted. In a rerun, the jobs that have
    /// failed because of the earlier one are submitted too. Returns the command that reruns the job.
    pub fn save(mut self, at_scheduler: Option<(u64, &SchedulerTarget)>) -> Option<String> {
        if let Some((id, target)) = at_scheduler.filter(|(_, target)| !target.is_private) {
            self.job.id = Some(id);
            if target.is_explicit {
                self.job.scheduler = Some(target.display_address());
            }
        }
        self.is_saved = true;
        self.job.environment = environment::save(&self.job.directory).ok()?;
        let sources = Sources::parse(&self.sources);
        if self.job.has_rows || sources.has_files() || sources.has_output() {
            write_private(&self.job.file("sources"), &self.sources).ok()?;
        }
        self.job.append().ok()?;
        if let Some(replaced) = self.job.replaces.as_deref().filter(|_| self.keeps_rows) {
            room::release_replaced(replaced);
        }
        if let Some((earlier, order)) = &self.earlier
            && !order.is_follower
            && let Err(error) = followers::rerun_followers(earlier, &self.job, order)
        {
            crate::messages::print_message(&format!("jobs that depend on this one are not rerun: {error}"));
        }
        Some(format!("dcrun --rerun {}", self.job.label()))
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        if !self.is_saved {
            for extension in ["rows", room::UNFINISHED, "script"] {
                let _ = std::fs::remove_file(self.job.file(extension));
            }
        }
    }
}

fn find_python_module(argv: &[OsString], cwd: &Path) -> Option<PathBuf> {
    let option = argv.iter().position(|word| word == "-m")?;
    let module = cwd.join(argv.get(option + 1)?.to_str()?.replace('.', "/"));
    [module.join("__main__.py"), module.with_extension("py")].into_iter().find(|path| path.is_file())
}

fn describe_own_command(command: &str, uuid: JobUuid, waits: &Waits, days: u16) -> Option<SavedJob> {
    let directory = rerun_store::todays_directory(days)?;
    Some(SavedJob {
        uuid: uuid.to_string(),
        unix_ms: crate::history::now_unix_ms(),
        id: None,
        scheduler: None,
        command: command.to_owned(),
        arguments: std::env::args_os().skip(1).map(|word| Path::new(&word).into()).collect(),
        cwd: std::env::current_dir().ok()?.as_path().into(),
        environment: String::new(),
        input: SavedInput::Unused,
        options: Default::default(),
        dependency: waits.to_string(),
        replaces: None,
        repeats_current_rows: false,
        umask: Some(dc_host::limits::current_limits().umask),
        has_rows: false,
        programs: Vec::new(),
        copied: Vec::new(),
        directory,
    })
}

/// The job that a rerun has replaced, if that rerun has no result and none of today's rows, as after a typo in the
/// table's header.
fn job_before_mistake(rerun: &SavedJob, today: &[(u32, u128)]) -> Option<SavedJob> {
    let replaced = rerun.replaces.as_ref()?;
    let files = [RowFile::open(&rerun.file("rows")).ok()?, RowFile::open(&rerun.file("done")).ok()?];
    let keys: HashSet<u128> = today.iter().map(|(_, key)| *key).collect();
    if final_rows(&files)
        .iter()
        .any(|(key, _, stored)| stored.row.state != RowState::ToRun || keys.contains(key))
    {
        return None;
    }
    rerun_store::find(replaced).filter(|job| job.file("done").exists())
}

/// The command that reruns a job, if its own is saved.
pub(crate) fn rerun_command(uuid: &str) -> Option<String> {
    Some(format!("dcrun --rerun {}", rerun_store::find(uuid)?.label()))
}

/// Refuses to resume a job that was rerun: it would write its older results over those of the rerun.
pub(crate) fn check_not_replaced(uuid: JobUuid) -> Result<(), RerunError> {
    let uuid = uuid.to_string();
    let reruns = rerun_store::Reruns::read();
    if let Some(latest) = reruns.of(&uuid).pop()
        && let Some(job) = rerun_store::find(&uuid)
    {
        return Err(RerunError::Replaced { job: job.label(), latest: latest.label() });
    }
    Ok(())
}

/// Refuses to resume a job that was rerun, or, with `compares_copies`, whose script or table was edited: it has the old one.
pub(crate) fn check_resume(uuid: JobUuid, compares_copies: bool) -> Result<(), RerunError> {
    check_not_replaced(uuid)?;
    if compares_copies
        && let Some(job) = rerun_store::find(&uuid.to_string())
        && let Some(path) = SourceCheck::changed_program(&job.copied)
    {
        return Err(RerunError::ChangedCopy { job: job.label(), file: escaped(&path).to_string() });
    }
    Ok(())
}

/// The table or script that a job was made from, if its command is saved.
pub(crate) fn copied_files(uuid: JobUuid) -> Vec<PathBuf> {
    let job = rerun_store::find(&uuid.to_string());
    job.iter().flat_map(|job| &job.copied).map(HashedFile::path).collect()
}

/// Lets a rerun of a resumed job compare with the sources of its latest run.
pub(crate) fn save_renewed_sources(record: &JobRecord) {
    if let Some(job) = rerun_store::find(&record.uuid.to_string()).filter(|job| job.has_rows) {
        // Like the rest of the store, this must not keep a job from running.
        let _ = write_private(&job.file("sources"), &record.options.sources);
    }
}

/// Makes this process the only one that reruns the job, for as long as the returned file is open. A file system
/// without locks refuses nobody.
fn claim_rerun(job: &SavedJob) -> Result<File, RerunError> {
    let path = job.file("lock");
    let file = File::create(&path).map_err(RerunError::file(path))?;
    let is_locked = matches!(file.try_lock(), Err(std::fs::TryLockError::WouldBlock));
    if is_locked || !rerun_store::Reruns::read().of(&job.uuid).is_empty() {
        return Err(RerunError::BeingRerun { job: job.label() });
    }
    Ok(file)
}

fn kept_days() -> Result<u16, RerunError> {
    let given = std::env::var_os("DC_RERUN_DAYS").unwrap_or_default().to_string_lossy().into_owned();
    if given.is_empty() {
        return Ok(DEFAULT_DAYS);
    }
    given.parse().map_err(|_| RerunError::Days(given))
}

/// Refuses to resume a rerun that could not merge the rows that it has kept.
pub(crate) fn check_kept_results(record: &JobRecord) -> Result<(), RerunError> {
    let options = &record.options;
    let rows_file = Path::new(OsStr::from_bytes(&options.rows_file));
    if options.has_kept_rows && !options.merges.is_empty() && !rows_file.exists() {
        return Err(RerunError::KeptResultsGone);
    }
    Ok(())
}
