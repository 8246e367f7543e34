//! Checkpoint lookups in a helper thread, so that a hanging disk or the verification of a large checkpoint does not
//! block the event loop. The thread starts with the first request.

use super::drains::Failed;
use super::env::Origin;
use super::safe_sets::SetPart;
use super::table::AttemptKey;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_spool::checkpoint::{Checkpoints, Choice, Found};
use dc_spool::layout;
use dc_sys::files::{Dir, FileError};
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// Valid checkpoints that are kept per subtask, whatever attempts wrote them.
pub const CHECKPOINTS_KEPT: usize = 2;

/// What a helper thread reports to the loop.
#[derive(Debug)]
pub enum Answer {
    /// The checkpoint from which an attempt restarts.
    Picked {
        key: AttemptKey,
        /// `None`: the attempt starts from the beginning.
        origin: Option<Origin>,
    },
    /// The sets of checkpoints from which a gang can continue, the newest first.
    PickedSets(Vec<PickedSet>),
    /// This node's contribution to the agreement on the gang's safe checkpoint set.
    SetPart { attempt: Attempt, part: SetPart },
    Left {
        key: AttemptKey,
        checkpoint: Option<Restart>,
        /// Time since the checkpoint was written.
        age: Option<Duration>,
    },
    /// One of an attempt's streams is drained to its end.
    Drained {
        key: AttemptKey,
        /// Why the output could not be stored completely.
        failed: Option<Failed>,
    },
    /// An attempt has read all the standard input it was given.
    Hungry {
        key: AttemptKey,
        /// How many bytes the attempt has read.
        at: u64,
    },
    /// The search for written files has ended.
    Searched {
        /// Identifies the search.
        deadline: std::time::Instant,
        is_found: bool,
    },
    /// A message for the user.
    Notice(String),
}

/// A set of checkpoints, with each subtask's files.
pub type PickedSet = (Restart, Vec<(AttemptKey, Origin)>);

/// Sends events from helper threads to the event loop: a queue, and an eventfd that wakes the loop.
#[derive(Clone, Debug)]
pub struct Answers {
    queue: Sender<Answer>,
    bell: Arc<EventFd>,
}

impl Answers {
    /// Queues an event, or drops it if the loop has ended.
    pub fn send(&self, answer: Answer) {
        let _ = self.queue.send(answer);
        let _ = self.bell.write(1);
    }
}

#[derive(Debug)]
enum Question {
    Pick { key: AttemptKey, subtask: SubtaskId, attempt: Attempt, before: Option<Restart> },
    Left { key: AttemptKey, subtask: SubtaskId, attempt: Attempt, is_of_gang: bool },
    PickSet { of: Vec<(AttemptKey, SubtaskId)>, attempt: Attempt, before: Option<Restart> },
}

/// The event loop's handle of the lookup thread and of the queue of helper events.
#[derive(Debug)]
pub struct Lookups {
    received: Receiver<Answer>,
    answers: Answers,
    questions: Option<Sender<Question>>,
}

impl Lookups {
    /// Does not start the thread yet: most jobs never need it.
    pub fn new() -> nix::Result<Self> {
        let bell = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (queue, received) = channel();
        Ok(Self { received, answers: Answers { queue, bell }, questions: None })
    }

    /// An eventfd that is readable when helper events are pending.
    #[must_use]
    pub fn bell(&self) -> &EventFd {
        &self.answers.bell
    }

    /// A sender for another helper thread.
    #[must_use]
    pub fn way_back(&self) -> Answers {
        self.answers.clone()
    }

    /// Takes all pending helper events.
    pub fn take(&mut self) -> Vec<Answer> {
        let _ = self.answers.bell.read();
        self.received.try_iter().collect()
    }

    /// Requests the checkpoint from which an attempt restarts; [`HelperEvent::Picked`] follows.
    pub fn pick(
        &mut self,
        (spool, job): (&Path, JobUuid),
        key: AttemptKey,
        (subtask, attempt): (SubtaskId, Attempt),
        before: Option<Restart>,
    ) {
        self.ask((spool, job), Question::Pick { key, subtask, attempt, before });
    }

    /// Requests an attempt's newest checkpoint; [`HelperEvent::LastCheckpoint`] follows.
    pub fn left(
        &mut self,
        (spool, job): (&Path, JobUuid),
        key: AttemptKey,
        (subtask, attempt): (SubtaskId, Attempt),
        is_of_gang: bool,
    ) {
        self.ask((spool, job), Question::Left { key, subtask, attempt, is_of_gang });
    }

    /// Requests the checkpoint sets from which a gang can restart; [`HelperEvent::PickedSets`] follows.
    pub fn pick_set(
        &mut self,
        (spool, job): (&Path, JobUuid),
        of: Vec<(AttemptKey, SubtaskId)>,
        attempt: Attempt,
        before: Option<Restart>,
    ) {
        self.ask((spool, job), Question::PickSet { of, attempt, before });
    }

    fn ask(&mut self, (spool, job): (&Path, JobUuid), question: Question) {
        if self.questions.is_none() {
            let (send, receive) = channel();
            let (spool, answers) = (spool.to_owned(), self.answers.clone());
            let thread = std::thread::Builder::new().name("lookups".to_owned());
            if thread.spawn(move || answer_all(&spool, job, &receive, &answers)).is_ok() {
                self.questions = Some(send);
            }
        }
        let unsent = match &self.questions {
            Some(questions) => questions.send(question).err().map(|e| e.0),
            None => Some(question),
        };
        if let Some(question) = unsent {
            self.answers
                .send(Answer::Notice("cannot start a thread to read checkpoints: none is used".to_owned()));
            self.answers.send(nothing(&question));
        }
    }
}

/// The answer when nothing was found.
fn nothing(question: &Question) -> Answer {
    match question {
        Question::Pick { key, .. } => Answer::Picked { key: *key, origin: None },
        Question::PickSet { .. } => Answer::PickedSets(Vec::new()),
        Question::Left { key, .. } => Answer::Left { key: *key, checkpoint: None, age: None },
    }
}

fn answer_all(spool: &Path, job: JobUuid, questions: &Receiver<Question>, answers: &Answers) {
    for question in questions {
        // Tried twice: a transient error must not make a rank start from scratch.
        let found = try_answer(spool, job, &question, answers)
            .or_else(|_| try_answer(spool, job, &question, answers));
        let found = found.unwrap_or_else(|e| {
            answers.send(Answer::Notice(format!("checkpoints cannot be read: {e}")));
            nothing(&question)
        });
        answers.send(found);
    }
}

fn try_answer(
    spool: &Path,
    job: JobUuid,
    question: &Question,
    answers: &Answers,
) -> Result<Answer, FileError> {
    let checkpoints = Checkpoints::open(&Dir::open(spool)?, job)?;
    if let Question::PickSet { of, attempt, before } = question {
        return pick_set(spool, &checkpoints, of, *attempt, *before, answers);
    }
    match *question {
        Question::PickSet { .. } => Ok(nothing(question)),
        Question::Pick { key, subtask, attempt, before } => {
            // No attempt of the subtask is alive, so that its half-written files can be removed. Pruning
            // comes first, so that it cannot remove the checkpoint that is picked.
            if let Err(e) = checkpoints.prune(subtask, CHECKPOINTS_KEPT, true) {
                answers
                    .send(Answer::Notice(format!("checkpoints of subtask {subtask} were not pruned: {e}")));
            }
            let choice = checkpoints.newest_valid(subtask, before, attempt)?;
            for line in &choice.passed_over {
                answers.send(Answer::Notice(format!("subtask {subtask}: {line}")));
            }
            Ok(Answer::Picked { key, origin: origin(spool, choice) })
        }
        Question::Left { key, subtask, attempt, is_of_gang } => {
            // Most attempts write none, and listing names is cheap compared to verifying checkpoints.
            let is_own = |restart: &Restart| restart.attempt == attempt;
            let mut checkpoint = checkpoints.list(subtask)?.into_iter().rfind(is_own);
            // A gang's checkpoints are verified only when a set is picked, because its other ranks are waiting to be
            // stopped.
            if checkpoint.is_some() && !is_of_gang {
                let choice = checkpoints.newest_valid(subtask, None, attempt.next())?;
                checkpoint = choice.from.map(|found| found.restart).filter(is_own);
            }
            let dir = spool.join(layout::CKPT).join(layout::subtask_dir(subtask));
            let written =
                checkpoint.and_then(|at| dir.join(layout::checkpoint(at)).metadata().ok()?.modified().ok());
            let age = written.map(|at| at.elapsed().unwrap_or_default());
            Ok(Answer::Left { key, checkpoint, age })
        }
    }
}

/// All ranks of a gang continue from one set, or all start from the beginning.
fn pick_set(
    spool: &Path,
    checkpoints: &Checkpoints,
    of: &[(AttemptKey, SubtaskId)],
    attempt: Attempt,
    before: Option<Restart>,
    answers: &Answers,
) -> Result<Answer, FileError> {
    let subtasks: Vec<SubtaskId> = of.iter().map(|(_, subtask)| *subtask).collect();
    // No set is pruned: any may be the only one that all nodes have.
    if let Err(e) = checkpoints.sweep(&subtasks) {
        answers.send(Answer::Notice(format!("checkpoints were not pruned: {e}")));
    }
    let found = checkpoints.newest_sets(&subtasks, before, attempt)?;
    for line in found.passed_over {
        answers.send(Answer::Notice(line));
    }
    // The previous set is not passed to ranks: a single rank that used it would no longer match the others.
    let origin = |from| origin(spool, Choice { from: Some(from), older: None, passed_over: Vec::new() });
    let of_set = |(restart, files): (Restart, Vec<Found>)| {
        let origins = of.iter().zip(files).filter_map(|((key, _), from)| Some((*key, origin(from)?)));
        (restart, origins.collect())
    };
    Ok(Answer::PickedSets(found.sets.into_iter().map(of_set).collect()))
}

fn origin(spool: &Path, choice: Choice) -> Option<Origin> {
    let absolute = |path: PathBuf| if path.is_absolute() { path } else { spool.join(path) };
    let from = choice.from?;
    Some(Origin {
        from: from.restart,
        path: absolute(from.path),
        older: choice.older.map(|found| absolute(found.path)),
    })
}
