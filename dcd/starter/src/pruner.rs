//! Keeps the last valid checkpoints of each subtask and removes older ones, in a thread woken by inotify. The
//! thread starts when a rank has run for a while or reports checkpoints: jobs of short ranks go without it,
//! because closing an inotify descriptor takes longer than such a job.

use super::lookups::{Answer, Answers, CHECKPOINTS_KEPT};
use super::safe_sets::{SetAgreement, SetPart};
use dc_model::{JobUuid, SubtaskId};
use dc_spool::checkpoint::{Checkpoints, SETS_MAX};
use dc_spool::layout;
use dc_sys::files::{Dir, FileError};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

/// Minimum time between pruning rounds. Pruning reads whole checkpoints, and must not take up a core.
const ROUNDS_APART: Duration = Duration::from_millis(100);

/// Interval of checks after a disk error, or if directories cannot be watched.
const LOOKS_APART_MS: u16 = 10_000;
/// How long the starter's end waits for the last pruning.
const LAST_ROUND_MAX: Duration = Duration::from_secs(2);

/// The usual maximum lag of checkpoint copies. A gang's sets within this time are kept: one may be newer than the safe
/// set.
const COPY_LAG: Duration = Duration::from_secs(30);
/// The most sets that are kept besides the two held ones.
const RECENT_MAX: usize = SETS_MAX - 2;

/// The subtasks of a gang on this node, whose checkpoints are kept by sets; none in other jobs.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GangSets {
    pub subtasks: Vec<SubtaskId>,
    /// Other nodes have ranks too, and checkpoints on their own disks. After the loss of one the gang needs the set
    /// that was last copied from there.
    pub awaits_copies: bool,
    pub agreement: Option<SetAgreement>,
}

impl GangSets {
    /// Advances the agreement, and removes the checkpoint sets that are neither held nor recent.
    fn prune(&mut self, spool: &Path, checkpoints: &Checkpoints, answers: &Answers) -> Result<(), FileError> {
        let mut held = Vec::new();
        if let Some(agreement) = &mut self.agreement {
            let sets = checkpoints.list_sets(&self.subtasks)?;
            let is_valid = |set| checkpoints.is_valid_set(&self.subtasks, set).unwrap_or(false);
            if let Some(part) = agreement.on_sets(&self.subtasks, &sets, is_valid) {
                answers.send(Answer::SetPart { attempt: agreement.attempt, part });
            }
            held = agreement.held(&sets);
            // Sets that were completed since the list was made: one of them may be the next to offer.
            let later = checkpoints.list_sets(&self.subtasks)?;
            held.extend(later.into_iter().filter(|set| Some(set) > sets.last()));
        }
        checkpoints.prune_sets(&self.subtasks, self.kept(spool, checkpoints), &held).map(drop)
    }

    /// How many recent sets to keep: where copies are awaited, those within [`COPY_LAG`] of the newest, and one more.
    fn kept(&self, spool: &Path, checkpoints: &Checkpoints) -> usize {
        if self.agreement.as_ref().is_some_and(SetAgreement::is_comparing) {
            return RECENT_MAX;
        }
        let Some(first) = self.subtasks.first().filter(|_| self.awaits_copies) else {
            return CHECKPOINTS_KEPT;
        };
        let dir = spool.join(layout::CKPT).join(layout::subtask_dir(*first));
        let written = |restart| dir.join(layout::checkpoint(restart)).metadata().ok()?.modified().ok();
        let times: Vec<_> =
            checkpoints.list(*first).unwrap_or_default().into_iter().filter_map(written).collect();
        let Some(newest) = times.last() else { return CHECKPOINTS_KEPT };
        let recent = times.iter().filter(|at| newest.duration_since(**at).unwrap_or_default() < COPY_LAG);
        (recent.count() + 1).clamp(CHECKPOINTS_KEPT, RECENT_MAX)
    }
}

/// A message to the pruner thread.
#[derive(Debug)]
pub enum ToPruner {
    /// A subtask has no live attempt.
    AtRest(SubtaskId),
    /// All nodes' contributions to the agreement on the gang's safe set.
    SetParts(Vec<SetPart>),
}

/// The event loop's handle of the pruner thread.
#[derive(Debug)]
pub enum Pruner {
    Asleep,
    Awake { queue: Sender<ToPruner>, bell: Arc<EventFd>, done: Receiver<()> },
}

impl Pruner {
    /// Starts the pruner thread, unless it is running.
    pub fn wake(&mut self, spool: &Path, job: JobUuid, gang: GangSets, answers: Answers) {
        let Self::Asleep = self else { return };
        let Ok(bell) = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK) else { return };
        let bell = Arc::new(bell);
        let ((queue, receive), (ending, done)) = (channel(), channel());
        let round = Round {
            spool: spool.to_owned(),
            job,
            gang,
            inotify: None,
            bell: Arc::clone(&bell),
            answers,
            watched: HashMap::new(),
            dirty: BTreeSet::new(),
            at_rest: BTreeSet::new(),
        };
        let thread = std::thread::Builder::new().name("keeper".to_owned());
        let begun = thread.spawn(move || {
            round.serve(&receive);
            drop::<Sender<()>>(ending);
        });
        if begun.is_ok() {
            *self = Self::Awake { queue, bell, done };
        }
    }

    /// Notifies the pruner that no attempt of this subtask is alive, and none will start soon.
    pub fn on_at_rest(&self, subtask: SubtaskId) {
        self.send(ToPruner::AtRest(subtask));
    }

    pub fn on_set_parts(&self, parts: Vec<SetPart>) {
        self.send(ToPruner::SetParts(parts));
    }

    fn send(&self, message: ToPruner) {
        if let Self::Awake { queue, bell, .. } = self {
            let _ = queue.send(message);
            let _ = bell.write(1);
        }
    }

    /// Ends the thread without waiting for it; [`CheckpointPruner::start`] starts another.
    pub fn stop(&mut self) {
        if let Self::Awake { queue, bell, .. } = std::mem::replace(self, Self::Asleep) {
            drop(queue);
            let _ = bell.write(1);
        }
    }

    /// Lets the thread prune one last time, after all attempts have ended.
    pub fn finish(self) {
        if let Self::Awake { queue, bell, done } = self {
            drop(queue);
            let _ = bell.write(1);
            let _ = done.recv_timeout(LAST_ROUND_MAX);
        }
    }
}

fn made_or_moved() -> AddWatchFlags {
    AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO
}

struct Round {
    spool: PathBuf,
    job: JobUuid,
    gang: GangSets,
    inotify: Option<Inotify>,
    bell: Arc<EventFd>,
    answers: Answers,
    /// The watches on subtasks' directories; the only other watch is on their parent directory.
    watched: HashMap<WatchDescriptor, SubtaskId>,
    dirty: BTreeSet<SubtaskId>,
    at_rest: BTreeSet<SubtaskId>,
}

impl Round {
    fn serve(mut self, queue: &Receiver<ToPruner>) {
        match self.watch() {
            Ok(inotify) => self.inotify = Some(inotify),
            Err(e) => self
                .answers
                .send(Answer::Notice(format!("checkpoints cannot be watched: {e}; polling instead"))),
        }
        self.list_all();
        let (mut told, mut is_last) = (false, false);
        loop {
            if let Err(e) = self.prune()
                && !told
            {
                told = true;
                self.answers.send(Answer::Notice(format!("old checkpoints are not removed: {e}")));
            }
            if is_last {
                return;
            }
            let round_end = Instant::now() + ROUNDS_APART;
            self.wait();
            self.on_events();
            is_last = self.take_messages(queue);
            while !is_last && Instant::now() < round_end {
                // The first event is handled at once, the next ones after a pause, which the starter's end
                // cuts short.
                let left = round_end.saturating_duration_since(Instant::now());
                match queue.recv_timeout(left) {
                    Ok(message) => self.on_message(message),
                    Err(RecvTimeoutError::Timeout) => break,
                    Err(RecvTimeoutError::Disconnected) => is_last = true,
                }
            }
            self.on_events();
        }
    }

    fn watch(&self) -> nix::Result<Inotify> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
        inotify.add_watch(&self.spool.join(layout::CKPT), made_or_moved() | AddWatchFlags::IN_ONLYDIR)?;
        Ok(inotify)
    }

    fn wait(&mut self) {
        let bell = PollFd::new(self.bell.as_fd(), PollFlags::POLLIN);
        let later = PollTimeout::from(LOOKS_APART_MS);
        match &self.inotify {
            Some(inotify) => {
                let timeout = if self.dirty.is_empty() { PollTimeout::NONE } else { later };
                let _ = poll(&mut [bell, PollFd::new(inotify.as_fd(), PollFlags::POLLIN)], timeout);
            }
            None => {
                let _ = poll(&mut [bell], later);
                self.list_all();
            }
        }
        let _ = self.bell.read();
    }

    /// Handles the queued messages; returns whether the event loop has ended.
    fn take_messages(&mut self, queue: &Receiver<ToPruner>) -> bool {
        loop {
            match queue.try_recv() {
                Ok(message) => self.on_message(message),
                Err(TryRecvError::Empty) => return false,
                Err(TryRecvError::Disconnected) => return true,
            }
        }
    }

    fn on_message(&mut self, message: ToPruner) {
        match message {
            ToPruner::AtRest(subtask) => {
                self.at_rest.insert(subtask);
                self.dirty.insert(subtask);
            }
            ToPruner::SetParts(parts) => {
                self.gang.agreement.iter_mut().for_each(|agreement| agreement.on_answer(&parts));
                self.dirty.extend(self.gang.subtasks.first());
            }
        }
    }

    fn prune(&mut self) -> Result<(), FileError> {
        if self.dirty.is_empty() {
            return Ok(());
        }
        let checkpoints = Checkpoints::open(&Dir::open(&self.spool)?, self.job)?;
        if !self.gang.subtasks.is_empty() {
            return self
                .gang
                .prune(&self.spool, &checkpoints, &self.answers)
                .inspect(|()| self.dirty.clear());
        }
        let mut result = Ok(());
        for subtask in std::mem::take(&mut self.dirty) {
            let idle = self.at_rest.remove(&subtask);
            if let Err(e) = checkpoints.prune(subtask, CHECKPOINTS_KEPT, idle) {
                // Tried again when the next checkpoint is written, or later.
                self.dirty.insert(subtask);
                result = Err(e);
            }
        }
        result
    }

    fn on_events(&mut self) {
        loop {
            match self.inotify.as_ref().map_or(Err(Errno::EAGAIN), Inotify::read_events) {
                Ok(events) => events.into_iter().for_each(|event| self.on_event(&event)),
                Err(Errno::EINTR) => {}
                Err(_) => return,
            }
        }
    }

    fn on_event(&mut self, event: &InotifyEvent) {
        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
            return self.list_all();
        }
        let name = event.name.as_deref().unwrap_or(OsStr::new(""));
        match self.watched.get(&event.wd) {
            Some(subtask) => {
                if layout::parse_checkpoint(name).is_some() {
                    self.dirty.insert(*subtask);
                }
            }
            None => self.watch_subtask(name),
        }
    }

    /// Lists all subtasks' directories: at the start, and when events were lost.
    fn list_all(&mut self) {
        let entries = std::fs::read_dir(self.spool.join(layout::CKPT));
        for entry in entries.into_iter().flatten().flatten() {
            self.watch_subtask(&entry.file_name());
        }
    }

    fn watch_subtask(&mut self, name: &OsStr) {
        let Some(subtask) = layout::parse_subtask_dir(name) else { return };
        let path = self.spool.join(layout::CKPT).join(name);
        let flags = made_or_moved() | AddWatchFlags::IN_ONLYDIR | AddWatchFlags::IN_DONT_FOLLOW;
        if let Some(Ok(watch)) = self.inotify.as_ref().map(|inotify| inotify.add_watch(&path, flags)) {
            self.watched.insert(watch, subtask);
        }
        // Checkpoints may have been written before the watch existed.
        self.dirty.insert(subtask);
    }
}
