//! Detects new checkpoints in jobs' directories by inotify; if that is unavailable, by periodic scans.

use dc_model::{JobUuid, SubtaskId};
use dc_spool::layout;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use tracing::warn;

/// Interval of scans for new checkpoints without inotify, and of checks whether a job's directory exists yet, in ns.
const SCAN_INTERVAL_NS: u64 = 200_000_000;

pub type WatchedSubtask = (JobUuid, SubtaskId);

#[derive(Debug)]
pub struct CheckpointWatcher {
    inotify: Option<Inotify>,
    watched: HashMap<WatchDescriptor, (JobUuid, Option<SubtaskId>)>,
    /// Jobs and their directories; `false`: the checkpoint directory does not exist yet.
    open: BTreeMap<JobUuid, (PathBuf, bool)>,
    changed: BTreeSet<WatchedSubtask>,
}

impl Default for CheckpointWatcher {
    fn default() -> Self {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK);
        if let Err(errno) = &inotify {
            warn!("checkpoints cannot be watched, polling instead: {}", errno.desc());
        }
        Self {
            inotify: inotify.ok(),
            watched: HashMap::new(),
            open: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }
}

impl CheckpointWatcher {
    /// Starts watching a job, whose directory may not exist yet.
    pub fn open(&mut self, job: JobUuid, dir: PathBuf) {
        self.open.entry(job).or_insert((dir, false));
    }

    /// Stops watching a job.
    pub fn close(&mut self, job: JobUuid) {
        self.open.remove(&job);
        if let Some(inotify) = &self.inotify {
            let gone = self.watched.iter().filter(|(_, (of, _))| *of == job).map(|(watch, _)| *watch);
            for watch in gone {
                // Fails if the watch has already ended with its directory.
                let _ = inotify.rm_watch(watch);
            }
        }
        self.watched.retain(|_, (of, _)| *of != job);
        self.changed.retain(|(of, _)| *of != job);
    }

    /// Subtasks that may have a new checkpoint since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<WatchedSubtask> {
        let unmade: Vec<JobUuid> =
            self.open.iter().filter(|(_, (_, is_there))| !is_there).map(|(job, _)| *job).collect();
        unmade.into_iter().for_each(|job| self.try_watch_job(job));
        if self.inotify.is_none() {
            self.rescan_all();
        }
        while let Some(Ok(events)) = self.inotify.as_ref().map(Inotify::read_events) {
            events.into_iter().for_each(|event| self.on_event(&event));
        }
        std::mem::take(&mut self.changed)
    }

    /// A descriptor that is readable when [`CheckpointWatcher::take_changed`] has more; `None` without inotify.
    pub fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.inotify.as_ref().map(Inotify::as_fd)
    }

    /// Longest time until the next call of [`CheckpointWatcher::take_changed`], in ns.
    pub fn next_scan_ns(&self) -> u64 {
        let is_all_watched = self.inotify.is_some() && self.open.values().all(|(_, is_there)| *is_there);
        if is_all_watched { u64::MAX } else { SCAN_INTERVAL_NS }
    }

    /// Starts watching a job's checkpoint directory once it exists.
    fn try_watch_job(&mut self, job: JobUuid) {
        let Some((dir, is_there)) = self.open.get_mut(&job) else { return };
        let ckpt = dir.join(layout::CHECKPOINT_DIR);
        if !ckpt.is_dir() {
            return;
        }
        *is_there = true;
        if let Some(watch) = self.add_watch(&ckpt, AddWatchFlags::IN_CREATE) {
            self.watched.insert(watch, (job, None));
        }
        self.watch_all_subtasks(job, &ckpt);
    }

    /// Marks all existing checkpoints as changed.
    pub fn rescan_all(&mut self) {
        let there = self.open.iter().filter(|(_, (_, is_there))| *is_there);
        let jobs: Vec<_> = there.map(|(job, (dir, _))| (*job, dir.join(layout::CHECKPOINT_DIR))).collect();
        jobs.into_iter().for_each(|(job, ckpt)| self.watch_all_subtasks(job, &ckpt));
    }

    fn watch_all_subtasks(&mut self, job: JobUuid, ckpt: &Path) {
        for entry in std::fs::read_dir(ckpt).into_iter().flatten().flatten() {
            if let Some(subtask) = layout::parse_subtask_dir(&entry.file_name()) {
                self.watch_subtask(job, ckpt, subtask);
            }
        }
    }

    fn watch_subtask(&mut self, job: JobUuid, ckpt: &Path, subtask: SubtaskId) {
        let dir = ckpt.join(layout::subtask_dir_name(subtask));
        if let Some(watch) = self.add_watch(&dir, AddWatchFlags::IN_MOVED_TO) {
            self.watched.insert(watch, (job, Some(subtask)));
        }
        // Covers checkpoints written before the watch existed.
        self.changed.insert((job, subtask));
    }

    fn add_watch(&self, path: &Path, flags: AddWatchFlags) -> Option<WatchDescriptor> {
        let flags = flags | AddWatchFlags::IN_ONLYDIR | AddWatchFlags::IN_DONT_FOLLOW;
        self.inotify.as_ref()?.add_watch(path, flags).ok()
    }

    fn on_event(&mut self, event: &InotifyEvent) {
        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
            return self.rescan_all();
        }
        if event.mask.contains(AddWatchFlags::IN_IGNORED) {
            self.watched.remove(&event.wd);
            return;
        }
        let name = event.name.as_deref().unwrap_or_default();
        match self.watched.get(&event.wd).copied() {
            Some((job, Some(subtask))) if layout::parse_checkpoint_file_name(name).is_some() => {
                self.changed.insert((job, subtask));
            }
            Some((job, None)) => {
                if let Some(subtask) = layout::parse_subtask_dir(name)
                    && let Some((dir, _)) = self.open.get(&job)
                {
                    let ckpt = dir.join(layout::CHECKPOINT_DIR);
                    self.watch_subtask(job, &ckpt, subtask);
                }
            }
            _ => {}
        }
    }
}
