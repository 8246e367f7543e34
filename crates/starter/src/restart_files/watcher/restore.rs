//! Prepares the files for a restart as `choice` decides, and builds the command that goes on from them.

use super::WatcherSetup;
use super::tmpdir_files::{TmpdirFiles, is_tmpdir_path};
use crate::helper_events::StartPoint;
use crate::restart_files::files::aside::{MoveError, MovedFiles};
use crate::restart_files::files::glob::FilePatterns;
use crate::restart_files::files::note::{NOTE_PREFIX, NoteFile};
use crate::restart_files::files::writers::WriterSearch;
use crate::restart_files::rules::choice::{
    FailedRestart, Reason, RestartChoice, RestartFacts, RestartPoint, choose_restart,
};
use crate::restart_files::rules::claim::{FileClaim, SHARED_NOTICE};
use crate::restart_files::rules::completeness::Defect;
use crate::restart_files::rules::evidence::Evidence;
use crate::restart_files::rules::matched_file::{FileStamp, MatchedFile};
use crate::restart_files::rules::saves::{Generation, SaveRules};
use dc_model::job::{CHECKPOINT_PLACEHOLDER, COMMAND_PLACEHOLDER, INPUT_PLACEHOLDER};
use dc_spool::checkpoint::{CheckpointError, CheckpointReader, StoredFile, StoredGeneration, StoredLink};
use dc_sys::files::{FileError, FileOp, escaped};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// In the notice that a job has discarded its saves.
pub const BEGINS_AGAIN_NOTICE: &str = "starts again from the beginning";
/// In the notice that a job has no save left, and may not begin again.
pub const NO_RESTART_NOTICE: &str = "cannot be restarted";

/// In the notice that a new job is not run on the files of an earlier one.
pub const NO_START_NOTICE: &str = "is not started";
/// In the notice that the stored files have other names than the program may look for.
pub const RENAMED_NOTICE: &str = "does not match the patterns of this run";

const REMOVED_REASON: &str = "its restart files were removed, and it has run on without them";
const REMOVED_REMEDY: &str = "resume the job to have them put back, or start a new one to run without them";
const SHARED_REMEDY: &str = "start a new job on the right file, with a pattern of its own";

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Move(#[from] MoveError),
}

/// The result of preparing a restart.
#[derive(Default, Debug)]
pub struct PreparedRestart {
    pub start: StartPoint,
    /// The save that the program goes on from.
    pub generation: Option<Generation>,
    pub notices: Vec<String>,
    /// The moves of a fall back after a failed restart. They are undone if this restart fails too.
    pub fallback_moves: Option<MovedFiles>,
    pub claim: FileClaim,
}

impl PreparedRestart {
    fn refused(notice: String) -> Self {
        Self { start: StartPoint::Refused, notices: vec![notice], ..Self::default() }
    }

    fn with_notices(notices: Vec<String>) -> Self {
        Self { notices, ..Self::default() }
    }
}

/// The option by which the user allows a start on files that dc cannot vouch for.
fn insisting_option(is_script: bool) -> &'static str {
    if is_script { "--requeue" } else { "--restarts" }
}

/// A generation in the job's spool.
struct StoredCheckpoint {
    reader: CheckpointReader,
    contents: StoredGeneration,
    generation: Generation,
    /// What a step in its TMPDIR has written besides.
    other_files: Vec<StoredFile>,
    other_links: Vec<StoredLink>,
}

/// With `has_other_job`, a job that runs in the same directory watches the same files.
pub fn prepare_restart(
    setup: &WatcherSetup,
    patterns: &FilePatterns,
    rules: &SaveRules,
    note_file: &NoteFile,
    has_other_job: bool,
) -> Result<PreparedRestart, RestoreError> {
    let note = note_file.content();
    let mut claim = note_file.contested_claim();
    let mut stored = if note.has_removed_save { None } else { StoredCheckpoint::open(setup, patterns)? };
    if has_other_job {
        let generation = stored.as_ref().map(|stored| &stored.generation);
        claim.on_other_job(generation.filter(|generation| !generation.is_from_earlier_job()));
    }
    stored.take_if(|stored| !claim.has_generation(&stored.generation));
    let mut listing = patterns.list(&setup.cwd);
    let next_claim = if claim.is_shared() { claim.after(&listing) } else { claim.clone() };
    if rules.names_checkpoint {
        listing.retain(|file| claim.has_file(file, stored.as_ref().map(|stored| &stored.generation)));
        claim.drop_later_names(&mut listing);
    }
    // A state that the script has copied into its new TMPDIR has a later time than the step's last save.
    if matches!(&stored, Some(stored) if !stored.generation.is_from_earlier_job())
        && let Some(tmpdir_files) = TmpdirFiles::new(setup)
    {
        listing.retain(|file| !tmpdir_files.is_made_by_script(&file.path));
    }
    let failed_restart = match setup.resume_before {
        Some(_) if note.has_saved || setup.ranks > 1 && !note.is_watched_to_end => None,
        Some(before) if before.attempt >= setup.attempt => Some(FailedRestart::OwnFiles),
        Some(_) => Some(FailedRestart::StoredGeneration),
        None => None,
    };
    let choice = choose_restart(RestartFacts {
        rules,
        listing: &listing,
        stored: stored.as_ref().map(|stored| &stored.generation),
        unfinished: &note.unfinished_paths(&listing),
        has_overwritten_save: note.has_overwritten_save,
        evidence: &note.evidence,
        are_copies: matches!(&stored, Some(stored) if stored.has_new_times(&setup.cwd)),
        failed_restart,
        rejected_save: &note.rejected_save,
        may_begin_again: setup.options.may_begin_again,
    });
    if has_other_job && !rules.names_checkpoint {
        return Ok(restart_beside_other_job(setup, &choice));
    }
    let has_own_stored = matches!(&stored, Some(stored) if !stored.generation.is_from_earlier_job());
    let loss = match choice.point {
        _ if claim.is_shared() && !has_own_stored => Some((SHARED_NOTICE, SHARED_REMEDY)),
        RestartPoint::Own(_) => None,
        _ if note.has_removed_save => Some((REMOVED_REASON, REMOVED_REMEDY)),
        _ => None,
    };
    if let Some((reason, remedy)) = loss
        && !setup.options.may_begin_again
    {
        return Ok(PreparedRestart::refused(format!("{NO_RESTART_NOTICE}: {reason}; {remedy}")));
    }
    let renamed = stored
        .as_ref()
        .filter(|_| !rules.names_checkpoint)
        .and_then(|stored| stored.renamed_notice(patterns));
    if let Some(why) = &renamed
        && !setup.options.may_begin_again
    {
        let option = insisting_option(setup.is_script);
        return Ok(PreparedRestart::refused(format!("{NO_RESTART_NOTICE}: {why}, or give {option}")));
    }
    let ranks = BTreeSet::from_iter(listing.iter().filter_map(|file| file.rank));
    let lone_rank = (rules.ranks == 1 && ranks.len() == 1 && matches!(choice.point, RestartPoint::Own(_)))
        .then_some("only one rank has written restart files");
    if let Some(finding) = lone_rank.filter(|_| setup.is_script && !setup.options.may_begin_again) {
        let remedy = "give --requeue if there is no other";
        return Ok(PreparedRestart::refused(format!("{NO_RESTART_NOTICE}: {finding}; {remedy}")));
    }
    let mut moves = MovedFiles::new(&setup.cwd);
    let done = match stored.as_ref().filter(|_| choice.point == RestartPoint::Stored) {
        Some(stored) => stored.put_back(setup, &listing, &choice, &mut moves),
        None => move_unfinished_saves(&listing, &choice, &mut moves)
            .map(|()| Vec::new())
            .map_err(RestoreError::from),
    };
    let remarks = match done {
        Ok(remarks) => remarks,
        Err(error) => {
            moves.move_back();
            return Err(error);
        }
    };
    let step = setup.origin.as_ref().map(|(from, _)| from.step);
    let generation_and_step = stored.as_ref().map(|stored| &stored.generation).zip(step);
    let mut notices = Vec::from_iter(describe(&choice, generation_and_step, setup.is_script));
    if let Some((reason, _)) = loss
        && notices.is_empty()
    {
        notices.push(format!("{BEGINS_AGAIN_NOTICE}: {reason}"));
    } else if claim.is_shared() {
        notices.push(format!("{SHARED_NOTICE}, so later files are not used"));
    }
    notices.extend(renamed);
    notices.extend(lone_rank.map(|finding| format!("{finding}; any others start from the beginning")));
    notices.extend(moves.notice());
    notices.extend(remarks);
    let generation = match choice.point {
        RestartPoint::Nowhere => {
            return Ok(PreparedRestart { start: StartPoint::Refused, notices, ..Default::default() });
        }
        RestartPoint::Own(generation) => Some(generation),
        RestartPoint::Stored => stored.map(|stored| stored.generation),
        RestartPoint::Beginning => None,
    };
    let start = match &generation {
        Some(generation) => StartPoint::Files(generation.names.clone()),
        None => StartPoint::Beginning,
    };
    let fallback_moves = if choice.reason == Some(Reason::RestartFailed) { Some(moves) } else { None };
    Ok(PreparedRestart { start, generation, notices, fallback_moves, claim: next_claim })
}

/// Moves nothing and puts nothing back, since any file may be the other job's. A program gets such files only if the
/// user has asked for restarts.
fn restart_beside_other_job(setup: &WatcherSetup, choice: &RestartChoice) -> PreparedRestart {
    let has_files = choice.reason.is_some() || choice.point != RestartPoint::Beginning;
    if has_files && !setup.options.may_begin_again {
        let option = insisting_option(setup.is_script);
        return PreparedRestart::refused(format!(
            "{NO_RESTART_NOTICE}: {SHARED_NOTICE}; resume it when that job has ended, or give {option}"
        ));
    }
    let start = match choice.point {
        RestartPoint::Beginning => StartPoint::Beginning,
        _ => StartPoint::Files(Vec::new()),
    };
    let notice = format!("{SHARED_NOTICE}, so the program gets the files as they are");
    PreparedRestart { start, notices: vec![notice], ..Default::default() }
}

/// Moves the newest saves of an earlier job aside if they lack their marker, that job was writing them at its end, and
/// one before them is whole. A program that finds its files by itself would take them.
pub fn prepare_first_start(
    setup: &WatcherSetup,
    patterns: &FilePatterns,
    rules: &SaveRules,
    note_file: &NoteFile,
) -> Result<PreparedRestart, MoveError> {
    if rules.names_checkpoint {
        return Ok(PreparedRestart::default());
    }
    let listing = patterns.list(&setup.cwd);
    if listing.is_empty() {
        return Ok(PreparedRestart::default());
    }
    let mut cut_files = BTreeSet::new();
    for note in note_file.others() {
        cut_files.extend(note.unfinished_paths(&listing));
    }
    let choice = choose_restart(RestartFacts {
        rules,
        listing: &listing,
        stored: None,
        unfinished: &BTreeSet::new(),
        has_overwritten_save: false,
        evidence: &Evidence::default(),
        are_copies: false,
        failed_restart: None,
        rejected_save: "",
        // The choice then names the unfinished files even if they are the only save.
        may_begin_again: true,
    });
    let Some(Reason::Unfinished { name, defect: defect @ Defect::NoMarker }) = &choice.reason else {
        return Ok(match cut_files.first() {
            Some(path) => start_on_cut_file(setup, path),
            None => PreparedRestart::default(),
        });
    };
    let finding = format!("{} of an earlier job {}", escaped(name), defect.text());
    let paths = Vec::from_iter(choice.aside.iter().cloned());
    let is_in_use = !WriterSearch::new(&setup.cwd).find(&paths).is_empty();
    // A marker beside the saves counts by its time, which a copy of the directory changes.
    let has_whole_save = match &choice.point {
        RestartPoint::Own(save) => save.files.iter().any(|file| file.is_marker && file.has_numbered_match()),
        _ => false,
    };
    // Other files without a marker may be an initial state that the user has made.
    let Some(cut_file) = cut_files.intersection(&choice.aside).next() else {
        return Ok(PreparedRestart::with_notices(vec![format!("{finding}; the program gets it as it is")]));
    };
    if is_in_use || !has_whole_save {
        return Ok(start_on_cut_file(setup, cut_file));
    }
    let mut moves = MovedFiles::new(&setup.cwd);
    if let Err(error) = move_unfinished_saves(&listing, &choice, &mut moves) {
        moves.move_back();
        return Err(error);
    }
    Ok(PreparedRestart::with_notices([finding].into_iter().chain(moves.notice()).collect()))
}

/// A new job gets a file that another job has not finished only if the user has asked for restarts.
fn start_on_cut_file(setup: &WatcherSetup, path: &str) -> PreparedRestart {
    let finding = format!("another job was writing {}", escaped(path));
    if setup.options.may_begin_again {
        return PreparedRestart::with_notices(vec![format!("{finding}, and the program gets it as it is")]);
    }
    let option = insisting_option(setup.is_script);
    PreparedRestart::refused(format!(
        "{NO_START_NOTICE}: {finding}; resume that job, remove the file and {NOTE_PREFIX}*, or give {option}"
    ))
}

/// Moves saves aside for a restart that needs no stored files.
fn move_unfinished_saves(
    listing: &[MatchedFile],
    choice: &RestartChoice,
    moves: &mut MovedFiles,
) -> Result<(), MoveError> {
    moves.move_listed(listing, &choice.aside)?;
    match &choice.point {
        RestartPoint::Own(save) => moves.redirect_links(&save.files),
        _ => moves.redirect_links(&[]),
    }
}

/// Tells the user what the program goes on from, and why. `stored` is a generation with its number.
fn describe(choice: &RestartChoice, stored: Option<(&Generation, u64)>, is_script: bool) -> Option<String> {
    let why = match &choice.reason {
        Some(Reason::Missing { path }) => format!(": {} is missing or older", escaped(path)),
        Some(Reason::Unfinished { name, defect }) => format!(": {} {}", escaped(name), defect.text()),
        Some(Reason::RestartFailed) => ": the last restart has failed".to_owned(),
        None => String::new(),
    };
    let inherited =
        format!("{BEGINS_AGAIN_NOTICE}, with the restart files that it found at its first start{why}");
    Some(match (&choice.point, stored) {
        (RestartPoint::Own(own), _) => match own.names.first() {
            Some(name) => format!("goes on from {}{why}", escaped(name)),
            None => inherited,
        },
        (RestartPoint::Stored, Some((stored, step))) => match stored.names.first() {
            Some(name) => {
                format!("goes on from {}, generation {step} of its restart files{why}", escaped(name))
            }
            None => inherited,
        },
        (RestartPoint::Nowhere, _) => format!(
            "{NO_RESTART_NOTICE}{why}, and no earlier save is stored; to start from the beginning remove it and resume, \
             or give {}",
            insisting_option(is_script)
        ),
        _ if choice.reason.is_none() => return None,
        _ => format!("{BEGINS_AGAIN_NOTICE}{why}"),
    })
}

impl StoredCheckpoint {
    fn open(setup: &WatcherSetup, patterns: &FilePatterns) -> Result<Option<Self>, CheckpointError> {
        let Some(reader) = setup.open_origin()? else { return Ok(None) };
        let mut contents = reader.stored_generation()?;
        let other_files = contents.files.extract_if(.., |file| is_tmpdir_path(&file.path)).collect();
        if let Some(tmpdir) = &setup.tmpdir {
            move_into_tmpdir(&mut contents, tmpdir);
        }
        let other_links = contents.links.extract_if(.., |link| is_tmpdir_path(&link.path)).collect();
        let mut files = Vec::new();
        for file in &contents.files {
            let stamp = FileStamp { inode: 0, len: file.len, modified_ns: file.modified_ns.into() };
            // A pattern with the job's number or the node's name may have another value by now.
            let unmatched = || MatchedFile {
                path: file.path.clone(),
                matched: file.path.clone(),
                stamp,
                ..Default::default()
            };
            files.push(patterns.match_path(&file.path, stamp).unwrap_or_else(unmatched));
        }
        let generation = Generation { files, names: contents.names.clone() };
        Ok(Some(Self { reader, contents, generation, other_files, other_links }))
    }

    /// Says so if a program that finds its files by itself looks for other names than the stored ones.
    fn renamed_notice(&self, patterns: &FilePatterns) -> Option<String> {
        let file = self.generation.files.first()?;
        if patterns.match_path(&file.path, file.stamp).is_some() {
            return None;
        }
        Some(format!(
            "{} {RENAMED_NOTICE}, which have the job's number or a node's name, so the program may not find it; give \
             it {CHECKPOINT_PLACEHOLDER} in --restart-with",
            escaped(&file.path)
        ))
    }

    /// Puts the files back. What is in their way moves aside. Returns lines for the user.
    fn put_back(
        &self,
        setup: &WatcherSetup,
        listing: &[MatchedFile],
        choice: &RestartChoice,
        moves: &mut MovedFiles,
    ) -> Result<Vec<String>, RestoreError> {
        let cwd = &setup.cwd;
        let mut aside = choice.aside.clone();
        for link in &self.contents.links {
            self.put_link_back(cwd, link, moves)?;
            // The link stays, and the file that it leads to moves.
            aside.remove(&link.path);
        }
        moves.move_listed(listing, &aside)?;
        for (file, matched) in self.contents.files.iter().zip(&self.generation.files) {
            let path = cwd.join(&file.path);
            if self.is_in_place(file, matched, &path) {
                continue;
            }
            let place = match self.contents.links.iter().find(|link| link.path == file.path) {
                Some(link) => Path::new(&link.path).with_file_name(&link.target),
                None => file.path.clone().into(),
            };
            moves.move_one(&place)?;
            self.reader.restore_file(file, &path)?;
            moves.on_copy_made(&place);
        }
        moves.redirect_links(&self.generation.files)?;
        let Some(tmpdir_files) = TmpdirFiles::new(setup) else { return Ok(Vec::new()) };
        tmpdir_files.put_links_back(&self.other_links);
        tmpdir_files.put_back(&self.reader, &self.other_files, moves)
    }

    /// Whether the numbered files are all there with their bytes and later times, as after a copy of the directory.
    fn has_new_times(&self, cwd: &Path) -> bool {
        let is_numbered = self.generation.files.iter().any(MatchedFile::has_numbered_match);
        let is_copy = |file: &StoredFile| {
            let path = cwd.join(&file.path);
            let Ok(found) = path.metadata() else { return false };
            let is_later = FileStamp::from(&found).modified_ns > file.modified_ns.into();
            is_later && found.len() == file.len && self.reader.is_start_of(file, &path)
        };
        is_numbered && self.contents.files.iter().all(is_copy)
    }

    /// Whether the file is the stored one, or a log that has grown since.
    fn is_in_place(&self, file: &StoredFile, matched: &MatchedFile, path: &Path) -> bool {
        let Ok(found) = path.metadata() else { return false };
        let stamp = FileStamp::from(&found);
        let may_be_log = !matched.is_named && !matched.has_numbered_match();
        let is_same_version = stamp.len == file.len && stamp.modified_ns == matched.stamp.modified_ns;
        // Only the bytes tell, since a damaged file may have kept its time.
        (is_same_version || may_be_log && stamp.len > file.len && file.len > 0)
            && self.reader.is_start_of(file, path)
    }

    /// Makes a link point where it did. The files would otherwise be written into those of a later save.
    fn put_link_back(
        &self,
        cwd: &Path,
        link: &StoredLink,
        moves: &mut MovedFiles,
    ) -> Result<(), RestoreError> {
        let path = cwd.join(&link.path);
        let unwritable = |error| CheckpointError::from(FileError::io(FileOp::Write, &path, error));
        let parent = path.parent().unwrap_or(&path);
        fs::create_dir_all(parent).map_err(unwritable)?;
        if path.read_link().ok().as_deref() != Some(link.target.as_ref()) {
            moves.move_one(link.path.as_ref())?;
            std::os::unix::fs::symlink(&link.target, &path).map_err(unwritable)?;
            moves.on_copy_made(link.path.as_ref());
        }
        if !self.contents.files.iter().any(|file| file.path == link.path) {
            return Ok(fs::create_dir_all(parent.join(&link.target)).map_err(unwritable)?);
        }
        let target = parent.join(&link.target);
        Ok(fs::create_dir_all(target.parent().unwrap_or(parent)).map_err(unwritable)?)
    }
}

/// Replaces the TMPDIR of any run of a script, `BASE/dc-JOB-UUID.RANDOM/RUN`, by that of this run at the start of each path.
fn move_into_tmpdir(contents: &mut StoredGeneration, tmpdir: &str) {
    // A resumed script has another number, and the same UUID.
    let Some(job) = tmpdir.rsplit('/').nth(1).filter(|name| name.starts_with("dc-")) else { return };
    let stem = job.split('.').next().unwrap_or(job);
    let end_of_stem = format!("-{}", stem.rsplit('-').next().unwrap_or(stem));
    let files = contents.files.iter_mut().map(|file| &mut file.path);
    let links = contents.links.iter_mut().flat_map(|link| [&mut link.path, &mut link.target]);
    for path in contents.names.iter_mut().chain(files).chain(links) {
        // The paths that release 1.0.0 has stored have no random part.
        if let Some((_, after_stem)) = path.split_once(&end_of_stem)
            && after_stem.starts_with(['.', '/'])
            && let Some(inside) = after_stem.splitn(3, '/').nth(2)
        {
            *path = format!("{tmpdir}/{inside}");
        }
    }
}

/// Fills in a restart command for `sh -c`, whose arguments are the command line of the first attempt.
pub fn shell_command(template: &str, checkpoint: &str, input: &str) -> String {
    let is_plain =
        checkpoint.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-+=./:,@%".contains(&byte));
    let quoted =
        if is_plain { checkpoint.to_owned() } else { format!("'{}'", checkpoint.replace('\'', r"'\''")) };
    template
        .replace(COMMAND_PLACEHOLDER, "\"$@\"")
        .replace(INPUT_PLACEHOLDER, input)
        .replace(CHECKPOINT_PLACEHOLDER, &quoted)
}
