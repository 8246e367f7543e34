//! Keeps the last valid checkpoints of each subtask and removes older ones, in a thread woken by inotify. The
//! thread starts when a rank has run for a while or reports checkpoints: jobs of short ranks go without it,
//! because closing an inotify descriptor takes longer than such a job.

use super::lookups::CHECKPOINTS_KEPT;
use crate::checkpoint::safe_sets::{SafeSetAgreement, SafeSetContribution};
use crate::helper_events::{HelperEvent, HelperMailbox};
use dc_model::{JobUuid, SubtaskId};
use dc_spool::checkpoint::{CHECKPOINT_SETS_MAX, CheckpointStore};
use dc_spool::layout;
use dc_sys::files::{FileError, OpenDir};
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
const PRUNE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Interval at which checkpoint directories are polled after a disk error, or if inotify cannot watch them.
const CHECKPOINT_DIR_POLL_INTERVAL_MS: u16 = 10_000;
/// How long an exiting starter waits for the last pruning of checkpoints.
const FINAL_PRUNE_TIMEOUT: Duration = Duration::from_secs(2);

/// The usual maximum delay until a checkpoint is copied to another node. A gang's checkpoint sets within this time of
/// the newest are kept: one may be newer than the safe set.
const CHECKPOINT_COPY_LAG: Duration = Duration::from_secs(30);
/// Maximum number of a gang's recent checkpoint sets that are kept, besides the two that the safe-set agreement
/// protects.
const RECENT_CHECKPOINT_SETS_MAX: usize = CHECKPOINT_SETS_MAX - 2;

/// What the pruner knows about a gang, whose checkpoints are kept or removed as whole sets: its subtasks on this node
/// (none in other jobs), and the safe-set agreement.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GangCheckpointSets {
    pub subtasks: Vec<SubtaskId>,
    /// Whether other nodes have ranks too, and checkpoints on their own disks. After the loss of one the gang needs the
    /// set that was last copied from there.
    pub awaits_copies: bool,
    pub agreement: Option<SafeSetAgreement>,
}

impl GangCheckpointSets {
    /// Takes the next step in the nodes' agreement on a safe checkpoint set, and removes the sets that are neither
    /// protected by it nor recent.
    fn prune(
        &mut self,
        spool: &Path,
        checkpoints: &CheckpointStore,
        helper_events: &HelperMailbox,
    ) -> Result<(), FileError> {
        let mut held = Vec::new();
        if let Some(agreement) = &mut self.agreement {
            let sets = checkpoints.list_checkpoint_sets(&self.subtasks)?;
            let is_valid = |set| checkpoints.is_valid_set(&self.subtasks, set).unwrap_or(false);
            if let Some(part) = agreement.next_contribution(&self.subtasks, &sets, is_valid) {
                helper_events.push(HelperEvent::SetPart { attempt: agreement.attempt, part });
            }
            held = agreement.protected_sets(&sets);
            // Sets that were completed since the list was made: one of them may be the next to offer.
            let later = checkpoints.list_checkpoint_sets(&self.subtasks)?;
            held.extend(later.into_iter().filter(|set| Some(set) > sets.last()));
        }
        checkpoints
            .prune_checkpoint_sets(&self.subtasks, self.recent_sets_to_keep(spool, checkpoints), &held)
            .map(drop)
    }

    /// How many recent sets to keep: where copies are awaited, those within [`CHECKPOINT_COPY_LAG`] of the newest, and one more.
    fn recent_sets_to_keep(&self, spool: &Path, checkpoints: &CheckpointStore) -> usize {
        if let Some(agreement) = &self.agreement
            && agreement.is_comparing_newest_sets()
        {
            return RECENT_CHECKPOINT_SETS_MAX;
        }
        let Some(first) = self.subtasks.first().filter(|_| self.awaits_copies) else {
            return CHECKPOINTS_KEPT;
        };
        let dir = spool.join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(*first));
        let written = |restart| dir.join(layout::checkpoint(restart)).metadata().ok()?.modified().ok();
        let times: Vec<_> =
            checkpoints.list(*first).unwrap_or_default().into_iter().filter_map(written).collect();
        let Some(newest) = times.last() else { return CHECKPOINTS_KEPT };
        let recent =
            times.iter().filter(|at| newest.duration_since(**at).unwrap_or_default() < CHECKPOINT_COPY_LAG);
        (recent.count() + 1).clamp(CHECKPOINTS_KEPT, RECENT_CHECKPOINT_SETS_MAX)
    }
}

/// A message to the pruner thread.
#[derive(Debug)]
pub enum PrunerMessage {
    /// A subtask has no live attempt.
    SubtaskIdle(SubtaskId),
    /// All nodes' contributions to the agreement on the gang's safe set.
    SetParts(Vec<SafeSetContribution>),
}

/// The event loop's handle of the pruner thread.
#[derive(Debug)]
pub enum CheckpointPruner {
    NotStarted,
    Running { queue: Sender<PrunerMessage>, wakeup: Arc<EventFd>, done: Receiver<()> },
}

impl CheckpointPruner {
    /// Starts the pruner thread, unless it is running.
    pub fn start(
        &mut self,
        spool: &Path,
        job: JobUuid,
        gang: GangCheckpointSets,
        helper_events: HelperMailbox,
    ) {
        let Self::NotStarted = self else { return };
        let Ok(wakeup) = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK) else { return };
        let wakeup = Arc::new(wakeup);
        let ((queue, receive), (ending, done)) = (channel(), channel());
        let round = PrunerThread {
            spool: spool.to_owned(),
            job,
            gang,
            inotify: None,
            wakeup: Arc::clone(&wakeup),
            helper_events,
            watched: HashMap::new(),
            dirty: BTreeSet::new(),
            idle_subtasks: BTreeSet::new(),
        };
        let thread = std::thread::Builder::new().name("keeper".to_owned());
        let started = thread.spawn(move || {
            round.run(&receive);
            drop::<Sender<()>>(ending);
        });
        if started.is_ok() {
            *self = Self::Running { queue, wakeup, done };
        }
    }

    /// Notifies the pruner that no attempt of this subtask is alive, and none will start soon.
    pub fn on_subtask_idle(&self, subtask: SubtaskId) {
        self.send(PrunerMessage::SubtaskIdle(subtask));
    }

    pub fn on_safe_set_contributions(&self, parts: Vec<SafeSetContribution>) {
        self.send(PrunerMessage::SetParts(parts));
    }

    fn send(&self, message: PrunerMessage) {
        if let Self::Running { queue, wakeup, .. } = self {
            let _ = queue.send(message);
            let _ = wakeup.write(1);
        }
    }

    /// Ends the pruner thread without waiting for it; [`CheckpointPruner::start`] starts another.
    pub fn stop(&mut self) {
        if let Self::Running { queue, wakeup, .. } = std::mem::replace(self, Self::NotStarted) {
            drop(queue);
            let _ = wakeup.write(1);
        }
    }

    /// Lets the pruner thread prune one last time and end, after all attempts have ended.
    pub fn finish(self) {
        if let Self::Running { queue, wakeup, done } = self {
            drop(queue);
            let _ = wakeup.write(1);
            let _ = done.recv_timeout(FINAL_PRUNE_TIMEOUT);
        }
    }
}

fn create_or_move_flags() -> AddWatchFlags {
    AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO
}

struct PrunerThread {
    spool: PathBuf,
    job: JobUuid,
    gang: GangCheckpointSets,
    inotify: Option<Inotify>,
    wakeup: Arc<EventFd>,
    helper_events: HelperMailbox,
    /// The watches on subtasks' directories; the only other watch is on their parent directory.
    watched: HashMap<WatchDescriptor, SubtaskId>,
    dirty: BTreeSet<SubtaskId>,
    idle_subtasks: BTreeSet<SubtaskId>,
}

impl PrunerThread {
    fn run(mut self, queue: &Receiver<PrunerMessage>) {
        match self.watch_checkpoint_root() {
            Ok(inotify) => self.inotify = Some(inotify),
            Err(e) => self
                .helper_events
                .push(HelperEvent::Notice(format!("checkpoints cannot be watched: {e}; polling instead"))),
        }
        self.watch_all_subtask_dirs();
        let mut reported = false;
        let mut is_last = false;
        loop {
            if let Err(e) = self.prune()
                && !reported
            {
                reported = true;
                self.helper_events.push(HelperEvent::Notice(format!("old checkpoints are not removed: {e}")));
            }
            if is_last {
                return;
            }
            let round_end = Instant::now() + PRUNE_INTERVAL_MIN;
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

    fn watch_checkpoint_root(&self) -> nix::Result<Inotify> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
        inotify.add_watch(
            &self.spool.join(layout::CHECKPOINT_DIR),
            create_or_move_flags() | AddWatchFlags::IN_ONLYDIR,
        )?;
        Ok(inotify)
    }

    fn wait(&mut self) {
        let wakeup = PollFd::new(self.wakeup.as_fd(), PollFlags::POLLIN);
        let later = PollTimeout::from(CHECKPOINT_DIR_POLL_INTERVAL_MS);
        match &self.inotify {
            Some(inotify) => {
                let timeout = if self.dirty.is_empty() { PollTimeout::NONE } else { later };
                let _ = poll(&mut [wakeup, PollFd::new(inotify.as_fd(), PollFlags::POLLIN)], timeout);
            }
            None => {
                let _ = poll(&mut [wakeup], later);
                self.watch_all_subtask_dirs();
            }
        }
        let _ = self.wakeup.read();
    }

    /// Handles the queued messages; returns whether the event loop has ended.
    fn take_messages(&mut self, queue: &Receiver<PrunerMessage>) -> bool {
        loop {
            match queue.try_recv() {
                Ok(message) => self.on_message(message),
                Err(TryRecvError::Empty) => return false,
                Err(TryRecvError::Disconnected) => return true,
            }
        }
    }

    fn on_message(&mut self, message: PrunerMessage) {
        match message {
            PrunerMessage::SubtaskIdle(subtask) => {
                self.idle_subtasks.insert(subtask);
                self.dirty.insert(subtask);
            }
            PrunerMessage::SetParts(parts) => {
                self.gang.agreement.iter_mut().for_each(|agreement| agreement.on_answer(&parts));
                self.dirty.extend(self.gang.subtasks.first());
            }
        }
    }

    fn prune(&mut self) -> Result<(), FileError> {
        if self.dirty.is_empty() {
            return Ok(());
        }
        let checkpoints = CheckpointStore::open(&OpenDir::open(&self.spool)?, self.job)?;
        if !self.gang.subtasks.is_empty() {
            return self
                .gang
                .prune(&self.spool, &checkpoints, &self.helper_events)
                .inspect(|()| self.dirty.clear());
        }
        let mut result = Ok(());
        for subtask in std::mem::take(&mut self.dirty) {
            let idle = self.idle_subtasks.remove(&subtask);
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
            let events = match &self.inotify {
                Some(inotify) => inotify.read_events(),
                None => Err(Errno::EAGAIN),
            };
            match events {
                Ok(events) => events.into_iter().for_each(|event| self.on_event(&event)),
                Err(Errno::EINTR) => {}
                Err(_) => return,
            }
        }
    }

    fn on_event(&mut self, event: &InotifyEvent) {
        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
            return self.watch_all_subtask_dirs();
        }
        let name = event.name.as_deref().unwrap_or(OsStr::new(""));
        match self.watched.get(&event.wd) {
            Some(subtask) => {
                if layout::parse_checkpoint_file_name(name).is_some() {
                    self.dirty.insert(*subtask);
                }
            }
            None => self.watch_subtask(name),
        }
    }

    /// Watches the checkpoint directories of all subtasks and marks them for pruning: at the start, and when inotify
    /// events were lost.
    fn watch_all_subtask_dirs(&mut self) {
        let entries = std::fs::read_dir(self.spool.join(layout::CHECKPOINT_DIR));
        for entry in entries.into_iter().flatten().flatten() {
            self.watch_subtask(&entry.file_name());
        }
    }

    fn watch_subtask(&mut self, name: &OsStr) {
        let Some(subtask) = layout::parse_subtask_dir(name) else { return };
        let path = self.spool.join(layout::CHECKPOINT_DIR).join(name);
        let flags = create_or_move_flags() | AddWatchFlags::IN_ONLYDIR | AddWatchFlags::IN_DONT_FOLLOW;
        if let Some(Ok(watch)) = self.inotify.as_ref().map(|inotify| inotify.add_watch(&path, flags)) {
            self.watched.insert(watch, subtask);
        }
        // Checkpoints may have been written before the watch existed.
        self.dirty.insert(subtask);
    }
}
