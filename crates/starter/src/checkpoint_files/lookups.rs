//! Checkpoint lookups in a helper thread, so that a hanging disk or the verification of a large checkpoint does not
//! block the event loop. The thread starts with the first request.

use crate::checkpoint::RestartCheckpoint;
use crate::helper_events::{HelperEvent, HelperMailbox};
use crate::table::AttemptKey;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_spool::checkpoint::{CheckpointChoice, CheckpointStore, SavedSet, ValidCheckpoint};
use dc_spool::layout;
use dc_sys::files::{FileError, OpenDir};
use dc_sys::mailbox::Mailbox;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};

/// The number of valid checkpoints that pruning keeps per subtask, whatever attempts wrote them.
pub const CHECKPOINTS_KEPT: usize = 2;

#[derive(Debug)]
enum CheckpointQuery {
    Pick {
        key: AttemptKey,
        subtask: SubtaskId,
        attempt: Attempt,
        before: Option<Restart>,
    },
    LastCheckpoint {
        key: AttemptKey,
        subtask: SubtaskId,
        attempt: Attempt,
        is_of_gang: bool,
    },
    PickSet {
        of: Vec<(AttemptKey, SubtaskId)>,
        attempt: Attempt,
        before: Option<Restart>,
        saved: Vec<SavedSet>,
    },
}

/// The event loop's handle of the lookup thread and of the queue of helper events.
#[derive(Debug)]
pub struct CheckpointLookups {
    pub helper_events: HelperMailbox,
    queries: Option<Sender<CheckpointQuery>>,
}

impl CheckpointLookups {
    /// Creates the event queue, but does not start the lookup thread yet: most jobs never need it.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { helper_events: Mailbox::new()?, queries: None })
    }

    /// Requests the checkpoint from which an attempt restarts; [`HelperEvent::Picked`] follows.
    pub fn request_restart_checkpoint(
        &mut self,
        (spool, job): (&Path, JobUuid),
        key: AttemptKey,
        (subtask, attempt): (SubtaskId, Attempt),
        before: Option<Restart>,
    ) {
        self.submit_query((spool, job), CheckpointQuery::Pick { key, subtask, attempt, before });
    }

    /// Requests an attempt's newest checkpoint; [`HelperEvent::LastCheckpoint`] follows.
    pub fn request_last_checkpoint(
        &mut self,
        (spool, job): (&Path, JobUuid),
        key: AttemptKey,
        (subtask, attempt): (SubtaskId, Attempt),
        is_of_gang: bool,
    ) {
        self.submit_query(
            (spool, job),
            CheckpointQuery::LastCheckpoint { key, subtask, attempt, is_of_gang },
        );
    }

    /// Requests the checkpoint sets from which a gang can restart; [`HelperEvent::PickedSets`] follows.
    pub fn request_restart_sets(
        &mut self,
        (spool, job): (&Path, JobUuid),
        of: Vec<(AttemptKey, SubtaskId)>,
        attempt: Attempt,
        before: Option<Restart>,
        saved: Vec<SavedSet>,
    ) {
        self.submit_query((spool, job), CheckpointQuery::PickSet { of, attempt, before, saved });
    }

    fn submit_query(&mut self, (spool, job): (&Path, JobUuid), query: CheckpointQuery) {
        if self.queries.is_none() {
            let (send, receive) = channel();
            let spool = spool.to_owned();
            let helper_events = self.helper_events.clone();
            let thread = std::thread::Builder::new().name("lookups".to_owned());
            if thread.spawn(move || run_lookup_thread(&spool, job, &receive, &helper_events)).is_ok() {
                self.queries = Some(send);
            }
        }
        let unsent = match &self.queries {
            Some(queries) => queries.send(query).err().map(|e| e.0),
            None => Some(query),
        };
        if let Some(query) = unsent {
            self.helper_events.push(HelperEvent::Notice(
                "cannot start a thread to read checkpoints: none is used".to_owned(),
            ));
            self.helper_events.push(no_checkpoint_event(&query));
        }
    }
}

/// The event that answers a checkpoint query when no checkpoint was found.
fn no_checkpoint_event(query: &CheckpointQuery) -> HelperEvent {
    match query {
        CheckpointQuery::Pick { key, .. } => HelperEvent::Picked { key: *key, origin: None },
        CheckpointQuery::PickSet { .. } => HelperEvent::PickedSets(Vec::new()),
        CheckpointQuery::LastCheckpoint { key, .. } => {
            HelperEvent::LastCheckpoint { key: *key, checkpoint: None, age: None }
        }
    }
}

fn run_lookup_thread(
    spool: &Path,
    job: JobUuid,
    queries: &Receiver<CheckpointQuery>,
    helper_events: &HelperMailbox,
) {
    for query in queries {
        // Tried twice: a transient error must not make a rank start from scratch.
        let found = run_checkpoint_query(spool, job, &query, helper_events)
            .or_else(|_| run_checkpoint_query(spool, job, &query, helper_events));
        let found = found.unwrap_or_else(|e| {
            helper_events.push(HelperEvent::Notice(format!("checkpoints cannot be read: {e}")));
            no_checkpoint_event(&query)
        });
        helper_events.push(found);
    }
}

fn run_checkpoint_query(
    spool: &Path,
    job: JobUuid,
    query: &CheckpointQuery,
    helper_events: &HelperMailbox,
) -> Result<HelperEvent, FileError> {
    let checkpoints = CheckpointStore::open(&OpenDir::open(spool)?, job)?;
    if let CheckpointQuery::PickSet { of, attempt, before, saved } = query {
        for (_, subtask) in of {
            if let Err(error) = checkpoints.complete_earlier_sets(*subtask, saved) {
                helper_events.push(HelperEvent::Notice(format!(
                    "subtask {subtask} cannot join the earlier checkpoints: {error}"
                )));
            }
        }
        return find_gang_restart_sets(spool, &checkpoints, of, *attempt, *before, helper_events);
    }
    match *query {
        CheckpointQuery::PickSet { .. } => Ok(no_checkpoint_event(query)),
        CheckpointQuery::Pick { key, subtask, attempt, before } => {
            // No attempt of the subtask is alive, so that its half-written files can be removed. Pruning
            // comes first, so that it cannot remove the checkpoint that is picked.
            if let Err(e) = checkpoints.prune(subtask, CHECKPOINTS_KEPT, true) {
                helper_events.push(HelperEvent::Notice(format!(
                    "checkpoints of subtask {subtask} were not pruned: {e}"
                )));
            }
            let choice = checkpoints.newest_valid(subtask, before, attempt)?;
            for line in &choice.skipped {
                helper_events.push(HelperEvent::Notice(format!("subtask {subtask}: {line}")));
            }
            Ok(HelperEvent::Picked { key, origin: restart_checkpoint_from_choice(spool, choice) })
        }
        CheckpointQuery::LastCheckpoint { key, subtask, attempt, is_of_gang } => {
            // Most attempts write none, and listing names is cheap compared to verifying checkpoints.
            let is_own = |restart: &Restart| restart.attempt == attempt;
            let mut checkpoint = checkpoints.list(subtask)?.into_iter().rfind(is_own);
            // A gang's checkpoints are verified only when a set is picked, because its other ranks are waiting to be
            // stopped.
            if checkpoint.is_some() && !is_of_gang {
                let choice = checkpoints.newest_valid(subtask, None, attempt.next())?;
                checkpoint = choice.from.map(|found| found.restart).filter(is_own);
            }
            let dir = spool.join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(subtask));
            let written =
                checkpoint.and_then(|at| dir.join(layout::checkpoint(at)).metadata().ok()?.modified().ok());
            let age = written.map(|at| at.elapsed().unwrap_or_default());
            Ok(HelperEvent::LastCheckpoint { key, checkpoint, age })
        }
    }
}

/// Finds the newest checkpoint sets from which a gang can restart. All its ranks continue from one set, or all start
/// from the beginning.
fn find_gang_restart_sets(
    spool: &Path,
    checkpoints: &CheckpointStore,
    of: &[(AttemptKey, SubtaskId)],
    attempt: Attempt,
    before: Option<Restart>,
    helper_events: &HelperMailbox,
) -> Result<HelperEvent, FileError> {
    let subtasks: Vec<SubtaskId> = of.iter().map(|(_, subtask)| *subtask).collect();
    // No set is pruned: any may be the only one that all nodes have.
    if let Err(e) = checkpoints.remove_temp_files(&subtasks) {
        helper_events.push(HelperEvent::Notice(format!("checkpoints were not pruned: {e}")));
    }
    let found = checkpoints.newest_checkpoint_sets(&subtasks, before, attempt)?;
    for line in found.skipped {
        helper_events.push(HelperEvent::Notice(line));
    }
    // The previous set is not passed to ranks: a single rank that used it would no longer match the others.
    let origin = |from| {
        restart_checkpoint_from_choice(
            spool,
            CheckpointChoice { from: Some(from), older: None, skipped: Vec::new() },
        )
    };
    let of_set = |(restart, files): (Restart, Vec<ValidCheckpoint>)| {
        let origins = of.iter().zip(files).filter_map(|((key, _), from)| Some((*key, origin(from)?)));
        (restart, origins.collect())
    };
    Ok(HelperEvent::PickedSets(found.sets.into_iter().map(of_set).collect()))
}

fn restart_checkpoint_from_choice(spool: &Path, choice: CheckpointChoice) -> Option<RestartCheckpoint> {
    let absolute = |path: PathBuf| if path.is_absolute() { path } else { spool.join(path) };
    let from = choice.from?;
    Some(RestartCheckpoint {
        from: from.restart,
        path: absolute(from.path),
        older: choice.older.map(|found| absolute(found.path)),
    })
}
