//! Saves the command of a new job. In a rerun it also chooses the rows that are kept, and says so.

use super::matching::{RowFate, match_rows};
use super::row_numbers::{is_number_in_code, is_number_in_script};
use super::store::{self, SavedFile, SavedInput, SavedJob};
use super::{RerunError, RerunOrder, environment, followers};
use crate::prepare::kernel::program::find_wrapped_program;
use dc_client::SchedulerTarget;
use dc_model::JobUuid;
use dc_model::cluster::Waits;
use dc_model::format::plural;
use dc_model::job::{FileIdentity, JobRecord};
use dc_spool::result::{Row, RowFile, RowFileWriter, RowState, StoredRow};
use dc_starter::restart_files::numbered_restart_files;
use dc_sys::files::escaped;
use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Shell code is searched for programs in this many commands, and for files up to this size.
const SEARCHED_COMMANDS_MAX: usize = 200;
const SEARCHED_PROGRAM_BYTES_MAX: u64 = 256 << 20;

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
    /// Whether the job's own code, or the name of one of its files, has the number of a row.
    uses_numbers: bool,
    /// The lock that keeps others from rerunning the earlier job too.
    _claim: Option<std::fs::File>,
}

impl Recording {
    /// Returns `None` if commands are not saved, or cannot be: a full or read-only home must not keep a job from
    /// running. That is an error only for a rerun.
    pub fn begin(command: &str, uuid: JobUuid, waits: &Waits) -> Result<Option<Self>, RerunError> {
        let order = RerunOrder::current();
        let days = store::kept_days()?;
        if days == 0 && order.is_none() {
            return Ok(None);
        }
        let Some(mut job) = describe_own_command(command, uuid, waits, days.max(1)) else { return Ok(None) };
        let Some(order) = order else {
            return Ok(Some(Self { job, earlier: None, is_saved: false, uses_numbers: false, _claim: None }));
        };
        let earlier = store::find(&order.of).ok_or_else(|| RerunError::NotSaved { job: order.of.clone() })?;
        let claim = earlier.claim_rerun()?;
        job.environment = environment::save(&job.directory)?;
        job.options = order.options.clone();
        job.replaces = Some(order.of.clone());
        Ok(Some(Self {
            job,
            earlier: Some((earlier, order)),
            is_saved: false,
            uses_numbers: false,
            _claim: Some(claim),
        }))
    }

    /// Adds a file whose change makes the job's results outdated.
    pub fn add_program(&mut self, file: &FileIdentity) {
        let file = SavedFile::from(file);
        if !self.job.programs.contains(&file) {
            self.job.programs.push(file);
        }
    }

    /// Adds a script, or a word of a command line, that may use the number of its row.
    pub fn add_code(&mut self, code: &[u8]) {
        if self.is_rerun() && is_number_in_code(code) {
            self.uses_numbers = true;
        }
    }

    /// Notes that each row has a file that is named by its number.
    pub fn add_numbered_files(&mut self) {
        self.uses_numbers = true;
    }

    /// Refuses a rerun in which a row would start from the restart files that another row has left under its number.
    /// `rows` is as for [`Self::add_rows`], which comes after this.
    pub fn check_restart_files(
        &mut self,
        record: &JobRecord,
        rows: &[(u32, u128)],
    ) -> Result<(), RerunError> {
        let Some((earlier, _)) = &self.earlier else { return Ok(()) };
        let Some(options) = &record.options.node.restart_files else { return Ok(()) };
        let Some(files) = numbered_restart_files(options, &record.cwd) else { return Ok(()) };
        self.uses_numbers = true;
        if !earlier.has_rows {
            return Ok(());
        }
        let earlier_rows = RowFile::open(&earlier.file("rows"))?;
        let unmoved: HashSet<_> =
            earlier_rows.rows().iter().map(|stored| (stored.row.number, stored.row.key)).collect();
        let mut foreign = Vec::new();
        for row in rows.iter().filter(|row| !unmoved.contains(row)) {
            foreign.extend(files.get(&row.0));
        }
        match foreign.first() {
            Some(file) => {
                Err(RerunError::ForeignRestartFiles { rows: foreign.len(), file: escaped(file).to_string() })
            }
            None => Ok(()),
        }
    }

    /// Adds the programs that shell code plainly names, as in `./fit`, `python3 fit.py` and `. ./setup.sh`.
    pub fn add_programs_in(&mut self, code: &[u8], cwd: &Path) {
        let lines = code.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().starts_with(b"#"));
        let commands = lines.flat_map(|line| line.split(|byte| b";|&(".contains(byte)));
        for command in commands.take(SEARCHED_COMMANDS_MAX) {
            let mut argv = vec![OsString::from("env")];
            let words = command.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            let words = words.take_while(|word| !word.contains(&b'>'));
            argv.extend(words.map(|word| OsStr::from_bytes(word).to_owned()));
            // A file that the shell reads itself need not be executable.
            if matches!(argv.get(1), Some(word) if word == "." || word == "source") {
                argv[1] = "sh".into();
            }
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
            store::make_directory(&self.job.directory).is_ok() && store::write_private(&path, text).is_ok();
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

    /// Saves the job's rows, each a number and a key, after its programs were added. Returns for each row whether it is
    /// kept from the earlier job. `noun` is the user's word for a row.
    pub fn add_rows(&mut self, rows: &[(u32, u128)], noun: &str) -> Result<Vec<bool>, RerunError> {
        let Some((earlier, order)) = &self.earlier else {
            self.job.has_rows = self.write_new_rows(rows).is_ok();
            return Ok(vec![false; rows.len()]);
        };
        self.job.has_rows = true;
        let base = match &order.rows_of {
            Some(uuid) => store::find(uuid),
            None => job_before_mistake(earlier, rows),
        };
        let earlier = base.as_ref().unwrap_or(earlier);
        let label = earlier.label();
        let count = |count: usize| format!("{count} {noun}{}", plural(count as u64, "", "s"));
        if order.all || !earlier.has_rows {
            self.job.repeats_current_rows =
                earlier.has_rows && !order.is_follower && self.describe_change(earlier, order).is_none();
            self.write_new_rows(rows)?;
            order.say(&format!("rerun of job {label}: keeps nothing, and runs {}", count(rows.len())));
            return Ok(vec![false; rows.len()]);
        }
        let files = [RowFile::open(&earlier.file("rows"))?, RowFile::open(&earlier.file("done"))?];
        let earlier_rows = final_rows(&files);
        let mut fates = fates_of_rows(&earlier_rows, rows, false);
        let unchanged = count_kept(&fates);
        if self.uses_numbers || self.job.programs.iter().any(|file| is_number_in_script(&file.path())) {
            fates = fates_of_rows(&earlier_rows, rows, true);
        }
        let moved = unchanged.saturating_sub(count_kept(&fates));
        let change = self.describe_change(earlier, order);
        let mut writer = RowFileWriter::create(&self.job.file("rows"))?;
        let mut outdated = 0;
        for (&(number, key), fate) in rows.iter().zip(&fates) {
            let RowFate::Kept(position) = *fate else {
                writer.push(Row { key, number, state: RowState::ToRun })?;
                continue;
            };
            let (_, file, stored) = earlier_rows[position];
            let state = if change.is_some() { RowState::Outdated } else { stored.row.state };
            outdated += usize::from(state == RowState::Outdated);
            writer.push_copy(Row { key, number, state }, file, stored)?;
        }
        writer.commit(true)?;
        let again = fates.iter().filter(|fate| **fate == RowFate::Again).count();
        let new = fates.iter().filter(|fate| **fate == RowFate::New).count();
        let kept = count(count_kept(&fates));
        order.say(&match again + new {
            0 => format!(
                "rerun of job {label}: keeps {kept}; none has failed or is new, and --all would run all again"
            ),
            runs => {
                format!("rerun of job {label}: keeps {kept}, and runs {runs} ({again} not done, {new} new)")
            }
        });
        let good = earlier_rows.iter().filter(|(_, _, stored)| stored.row.state != RowState::ToRun).count();
        let dropped = good - count_kept(&fates) - moved;
        if dropped > 0 {
            order.say(&format!("it drops the results of {} that it no longer has", count(dropped)));
        }
        if moved > 0 {
            order.say(&format!(
                "the job uses the numbers of its {noun}s, so those that have moved count as new ({moved})"
            ));
        } else if takes_number_of_kept_row(&earlier_rows, rows, &fates) {
            order.say(&format!(
                "kept {noun}s have moved: if the program names files by their numbers, give --all"
            ));
        }
        if outdated > 0 {
            let what = change.unwrap_or_else(|| "the program".to_owned());
            crate::messages::print_message(&format!(
                "{what} has changed since {outdated} of the kept {noun}s ran: dcrun --rerun {label} --all runs all again"
            ));
        }
        if outdated < count_kept(&fates) {
            self.mention_written_file(earlier.programs.iter().map(SavedFile::path));
        }
        Ok(fates.iter().map(|fate| matches!(fate, RowFate::Kept(_))).collect())
    }

    /// Names the first of these files of kept rows that is newer than the earlier job.
    pub(super) fn mention_written_file(&self, mut paths: impl Iterator<Item = PathBuf>) {
        if let Some((earlier, _)) = &self.earlier
            && let Some(path) = paths.find(|path| earlier.is_older_than(path))
        {
            crate::messages::print_message(&format!(
                "{} was written since job {} was submitted; if the kept results depend on that, give --all",
                short_name(&path),
                earlier.label()
            ));
        }
    }

    fn write_new_rows(&self, rows: &[(u32, u128)]) -> Result<(), RerunError> {
        store::make_directory(&self.job.directory)?;
        let mut writer = RowFileWriter::create(&self.job.file("rows"))?;
        for &(number, key) in rows {
            writer.push(Row { key, number, state: RowState::ToRun })?;
        }
        // A step has the same uuid in each run of its script.
        let _ = std::fs::remove_file(self.job.file("done"));
        Ok(writer.commit(false)?)
    }

    /// Names what makes the earlier job's results outdated, if anything does.
    fn describe_change(&self, earlier: &SavedJob, order: &RerunOrder) -> Option<String> {
        if let Some(file) = earlier.programs.iter().find(|file| file.has_changed()) {
            return Some(short_name(&file.path()));
        }
        // The first program may be found elsewhere today.
        if let Some(file) = self.job.programs.first().filter(|file| !earlier.programs.contains(file)) {
            return Some(short_name(&file.path()));
        }
        if order.has_exports && earlier.environment != self.job.environment {
            return Some("the environment".to_owned());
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
        self.job.append().ok()?;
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
            let _ = std::fs::remove_file(self.job.file("rows"));
            let _ = std::fs::remove_file(self.job.file("script"));
        }
    }
}

fn find_python_module(argv: &[OsString], cwd: &Path) -> Option<PathBuf> {
    let option = argv.iter().position(|word| word == "-m")?;
    let module = cwd.join(argv.get(option + 1)?.to_str()?.replace('.', "/"));
    [module.join("__main__.py"), module.with_extension("py")].into_iter().find(|path| path.is_file())
}

fn describe_own_command(command: &str, uuid: JobUuid, waits: &Waits, days: u16) -> Option<SavedJob> {
    let directory = store::todays_directory(days)?;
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
    store::find(replaced).filter(|job| job.file("done").exists())
}

/// A row of an ended job: its key, and its entry in the file that has its final state.
type FinalRow<'a> = (u128, &'a RowFile, &'a StoredRow);

/// Pairs today's rows with the earlier ones. With `uses_numbers`, only rows that have not moved are equal.
fn fates_of_rows(earlier: &[FinalRow<'_>], today: &[(u32, u128)], uses_numbers: bool) -> Vec<RowFate> {
    let compared_key = |number: u32, key: u128| {
        if uses_numbers { row_key([&number.to_le_bytes()[..], &key.to_le_bytes()]) } else { key }
    };
    let mut states = Vec::new();
    for (key, _, stored) in earlier {
        states.push((compared_key(stored.row.number, *key), stored.row.state != RowState::ToRun));
    }
    let keys = Vec::from_iter(today.iter().map(|&(number, key)| compared_key(number, key)));
    match_rows(&states, &keys)
}

fn count_kept(fates: &[RowFate]) -> usize {
    fates.iter().filter(|fate| matches!(fate, RowFate::Kept(_))).count()
}

/// Whether a row runs under the number that a kept row had.
fn takes_number_of_kept_row(earlier: &[FinalRow<'_>], today: &[(u32, u128)], fates: &[RowFate]) -> bool {
    let mut kept = HashSet::new();
    let mut running = HashSet::new();
    for (&(number, _), fate) in today.iter().zip(fates) {
        if let RowFate::Kept(position) = *fate {
            let (_, _, stored) = earlier[position];
            kept.insert(stored.row.number);
        } else {
            running.insert(number);
        }
    }
    !kept.is_disjoint(&running)
}

fn final_rows([at_start, done]: &[RowFile; 2]) -> Vec<FinalRow<'_>> {
    let by_number: HashMap<u32, _> = done.rows().iter().map(|stored| (stored.row.number, stored)).collect();
    let mut rows = Vec::new();
    for stored in at_start.rows() {
        rows.push(match by_number.get(&stored.row.number) {
            Some(&later) if stored.row.state == RowState::ToRun => (stored.row.key, done, later),
            _ => (stored.row.key, at_start, stored),
        });
    }
    rows
}

/// A path without the working directory.
pub(super) fn short_name(path: &Path) -> String {
    let cwd = std::env::current_dir().unwrap_or_default();
    escaped(path.strip_prefix(cwd).unwrap_or(path)).to_string()
}

/// The command that reruns a job, if its own is saved.
pub(crate) fn rerun_command(uuid: &str) -> Option<String> {
    Some(format!("dcrun --rerun {}", store::find(uuid)?.label()))
}

/// Refuses to resume a job that was rerun: it would write its older results over those of the rerun.
pub(crate) fn check_not_replaced(uuid: JobUuid) -> Result<(), RerunError> {
    let uuid = uuid.to_string();
    let reruns = store::Reruns::read();
    if let Some(latest) = reruns.of(&uuid).pop()
        && let Some(job) = store::find(&uuid)
    {
        return Err(RerunError::Replaced { job: job.label(), latest: latest.label() });
    }
    Ok(())
}

/// Warns of the changes to its script or table that a resumed job does not see.
pub(crate) fn changed_input_warnings(uuid: JobUuid) -> Vec<String> {
    let Some(job) = store::find(&uuid.to_string()) else { return Vec::new() };
    let mut warnings = Vec::new();
    for file in job.copied.iter().filter(|file| file.has_changed()) {
        warnings.push(format!(
            "{} has changed, and a resume runs the old one: dcrun --rerun {} takes the new one",
            short_name(&file.path()),
            job.label()
        ));
    }
    warnings
}
