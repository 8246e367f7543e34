//! Output that goes into a file shared by ranks, or becomes a result. One thread per stream reads the rank's
//! pipe and writes, so that a slow or hanging disk holds up its own ranks and nothing else.

use super::copy::OutputCopy;
use super::lines::LineSplitter;
use super::setup::StdioRequest;
use crate::helper_events::{HelperEvent, HelperMailbox};
use crate::stdio::files::{OutputStoreError, write_all};
use crate::stdio::long_lines::LongLines;
use crate::stdio::shared_file::SharedOutputFile;
use crate::table::AttemptKey;
use dc_host::process::syscalls::bytes_readable;
use dc_model::wire::{LINE_BYTES_MAX, OutputFrame};
use dc_model::{Attempt, LaunchStage, Rank, SubtaskId};
use dc_spool::result::{ResultStore, ResultWriteError, ResultWriter};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::unistd::read;
use std::collections::{HashMap, HashSet, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};

const PIPE_READ_BYTES: usize = LINE_BYTES_MAX;
/// A stream that ends this soon after its first bytes costs no note that it has printed.
const LAST_BYTES_TIMEOUT_MS: u8 = 20;
/// The stack size of a drain thread: small, because its read buffers are on the heap.
const DRAIN_THREAD_STACK_BYTES: usize = 256 << 10;

/// Where a drain thread writes a rank's output: a shared file, or the subtask's result.
#[derive(Debug)]
pub enum DrainTarget {
    /// A file shared with other streams, and an optional marker line to write first.
    File(Arc<SharedOutputFile>, Option<String>),
    Result(ResultWriter, ResultStore),
    /// What the rank would write itself if its output were not copied.
    Descriptor(OwnedFd),
}

/// What a drain thread does, for the watch on silent ranks.
#[derive(Default, Debug)]
struct DrainActivity {
    chunks_written: AtomicU64,
    is_writing: AtomicBool,
}

struct DrainThread {
    activity: Arc<DrainActivity>,
    pipe: Arc<OwnedFd>,
    wakeup: Arc<EventFd>,
    commits: Receiver<bool>,
    subtask: SubtaskId,
    attempt: Attempt,
    rank: Rank,
    stderr: bool,
    lines: Option<LineSplitter>,
    long_lines: LongLines,
    copy: Option<OutputCopy>,
    is_from_save: bool,
    /// Bytes still to read. Set once the timeout for processes that hold the pipe open has expired.
    remaining_bytes: Option<usize>,
    /// The pipe was closed while a process could still write to it.
    is_truncated: bool,
}

/// The pipe of a stream that becomes the result unless the attempt commits another.
#[derive(Debug)]
struct CopiedPipe {
    pipe: Weak<OwnedFd>,
    results: ResultStore,
    subtask: SubtaskId,
    attempt: Attempt,
}

#[derive(Debug)]
struct DrainHandle {
    activity: Arc<DrainActivity>,
    wakeup: Arc<EventFd>,
    /// The pipe of a stream that becomes the result, as long as it is being read.
    result_pipe: Option<Weak<OwnedFd>>,
    copied_pipe: Option<CopiedPipe>,
    commits: Sender<bool>,
    is_woken: bool,
}

impl DrainHandle {
    fn pipe_of_result(&self) -> Option<Arc<OwnedFd>> {
        match &self.copied_pipe {
            Some(CopiedPipe { pipe, results, subtask, attempt }) => {
                pipe.upgrade().filter(|_| matches!(results.meta(*subtask, *attempt), Ok(None)))
            }
            None => self.result_pipe.as_ref()?.upgrade(),
        }
    }
}

/// The threads that copy ranks' output from pipes into shared files or results, by attempt.
#[derive(Debug, Default)]
pub struct OutputDrains {
    handles: HashMap<AttemptKey, (usize, Vec<DrainHandle>)>,
    /// How many attempts may release their cores while their results are synced.
    early_releases_max: usize,
    released_early: HashSet<AttemptKey>,
    /// Attempts that keep their cores until fewer results are being synced.
    release_queue: VecDeque<AttemptKey>,
}

impl OutputDrains {
    /// Starts a thread that drains a pipe of an attempt; it sends [`HelperEvent::Drained`] at the end.
    ///
    /// # Errors
    /// When no thread or descriptor is available.
    pub fn start(
        &mut self,
        (request, stderr): (StdioRequest<'_>, bool),
        pipe: OwnedFd,
        (target, copy): (DrainTarget, Option<OutputCopy>),
        unbuffered: bool,
        helper_events: HelperMailbox,
    ) -> nix::Result<()> {
        let StdioRequest { key, launch, is_from_save, .. } = request;
        let wakeup = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (sender, commits) = channel();
        let pipe = Arc::new(pipe);
        let result_pipe = match target {
            DrainTarget::Result(..) => Some(Arc::downgrade(&pipe)),
            DrainTarget::File(..) | DrainTarget::Descriptor(_) => None,
        };
        let copied_pipe = copy.as_ref().map(|copy| CopiedPipe {
            pipe: Arc::downgrade(&pipe),
            results: copy.results().clone(),
            subtask: launch.subtask,
            attempt: launch.attempt,
        });
        let activity = Arc::new(DrainActivity::default());
        let drain = DrainThread {
            activity: Arc::clone(&activity),
            pipe,
            wakeup: Arc::clone(&wakeup),
            commits,
            subtask: launch.subtask,
            attempt: launch.attempt,
            rank: launch.rank,
            stderr,
            lines: if unbuffered { None } else { Some(LineSplitter::default()) },
            long_lines: LongLines::default(),
            copy,
            is_from_save,
            remaining_bytes: None,
            is_truncated: false,
        };
        let thread =
            std::thread::Builder::new().name("drain".to_owned()).stack_size(DRAIN_THREAD_STACK_BYTES);
        let run = move || {
            let failed = drain.run(target).err();
            helper_events.push(HelperEvent::Drained { key, failed });
        };
        thread.spawn(run).map_err(|_| Errno::EAGAIN)?;
        let (left, held) = self.handles.entry(key).or_default();
        *left += 1;
        held.push(DrainHandle {
            activity,
            wakeup,
            result_pipe,
            copied_pipe,
            commits: sender,
            is_woken: false,
        });
        Ok(())
    }

    /// Sets how many attempts may release their cores while their results are synced.
    pub fn set_early_releases_max(&mut self, most: usize) {
        self.early_releases_max = most;
    }

    /// Returns whether an ended attempt may release its cores before its result is synced. If too many have, it is
    /// queued for [`OutputDrains::next_early_release`].
    pub fn try_release_early(&mut self, key: AttemptKey) -> bool {
        let Some((_, handles)) = self.handles.get(&key) else { return false };
        if handles.iter().all(|handle| handle.result_pipe.is_none()) {
            return false;
        }
        if self.released_early.len() >= self.early_releases_max {
            self.release_queue.push_back(key);
            return false;
        }
        self.released_early.insert(key)
    }

    /// Pops the next queued attempt that may release its cores.
    pub fn next_early_release(&mut self) -> Option<AttemptKey> {
        if self.released_early.len() >= self.early_releases_max {
            return None;
        }
        while let Some(key) = self.release_queue.pop_front() {
            if self.handles.contains_key(&key) {
                self.released_early.insert(key);
                return Some(key);
            }
        }
        None
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.handles.is_empty()
    }

    /// Whether a stream of this attempt is still being drained.
    #[must_use]
    pub fn is_draining(&self, key: AttemptKey) -> bool {
        self.handles.contains_key(&key)
    }

    fn activities(&self, key: AttemptKey) -> impl Iterator<Item = &DrainActivity> {
        self.handles.get(&key).into_iter().flat_map(|(_, held)| held).map(|held| &*held.activity)
    }

    #[must_use]
    pub fn chunks_written(&self, key: AttemptKey) -> u64 {
        self.activities(key).map(|activity| activity.chunks_written.load(Ordering::Relaxed)).sum()
    }

    /// Whether output of this attempt is on its way to a disk, which may hang.
    #[must_use]
    pub fn is_writing(&self, key: AttemptKey) -> bool {
        self.activities(key).any(|activity| activity.is_writing.load(Ordering::Relaxed))
    }

    /// Whether some process can still write to the stream that becomes this attempt's result.
    #[must_use]
    pub fn is_result_open(&self, key: AttemptKey) -> bool {
        let held = self.handles.get(&key).into_iter().flat_map(|(_, held)| held);
        held.filter_map(DrainHandle::pipe_of_result).any(|pipe| {
            let mut fds = [PollFd::new(pipe.as_fd(), PollFlags::empty())];
            poll(&mut fds, PollTimeout::ZERO) == Ok(0)
        })
    }

    /// Records that one stream of an attempt is drained; returns whether it was the last.
    pub fn on_drained(&mut self, key: AttemptKey) -> bool {
        let Some((left, _)) = self.handles.get_mut(&key) else { return false };
        *left -= 1;
        let is_last = *left == 0;
        if is_last {
            self.abandon(key);
        }
        is_last
    }

    /// Notifies an attempt's drain threads that its rank has ended; `counts` says whether the output may be committed
    /// as the subtask's result.
    pub fn on_rank_ended(&self, key: AttemptKey, counts: bool) {
        for held in self.handles.get(&key).iter().flat_map(|(_, held)| held) {
            // Fails if the thread has ended, which needs no answer any more.
            let _ = held.commits.send(counts);
        }
    }

    /// Stops waiting for processes that still hold the attempt's pipes open; returns false if that was done before.
    pub fn on_timeout(&mut self, key: AttemptKey) -> bool {
        let Some((_, held)) = self.handles.get_mut(&key) else { return false };
        let mut is_new = false;
        for held in held.iter_mut().filter(|held| !held.is_woken) {
            let _ = held.wakeup.write(1);
            held.is_woken = true;
            is_new = true;
        }
        is_new
    }

    /// Stops waiting for this attempt's streams, such as those on a disk that hangs.
    pub fn abandon(&mut self, key: AttemptKey) -> bool {
        self.released_early.remove(&key);
        self.handles.remove(&key).is_some()
    }

    /// Discards all pending results after all ranks were killed.
    pub fn on_all_ended(&self) {
        self.handles.keys().for_each(|key| self.on_rank_ended(*key, false));
    }
}

impl DrainThread {
    fn run(mut self, mut target: DrainTarget) -> Result<(), OutputStoreError> {
        if let DrainTarget::File(file, mark) = &target {
            file.start_stream(mark.as_deref())?;
        }
        let results = match (&target, &self.copy) {
            (DrainTarget::Result(_, results), _) => Some(results.clone()),
            (_, copy) => copy.as_ref().map(|copy| copy.results().clone()),
        };
        let lacks_output =
            self.is_from_save && results.as_ref().is_some_and(|it| it.has_printed(self.subtask));
        let mut is_noted = lacks_output;
        let mut scratch = vec![0; PIPE_READ_BYTES];
        while let Some(count) = self.read_chunk(&mut scratch) {
            self.activity.is_writing.store(true, Ordering::Relaxed);
            self.handle_chunk(&mut target, &scratch[..count])?;
            self.activity.chunks_written.fetch_add(1, Ordering::Relaxed);
            // The note cannot wait for the attempt's end, which this starter may not live to see.
            if let Some(results) = results.as_ref().filter(|_| !is_noted && !self.ends_soon()) {
                note_printed(results, self.subtask)?;
                is_noted = true;
            }
            self.activity.is_writing.store(false, Ordering::Relaxed);
        }
        let rest = self.lines.as_mut().map(LineSplitter::finish).unwrap_or_default();
        if !rest.is_empty() || !self.long_lines.missing_ends().is_empty() {
            self.write_to_file(&target, &self.frame(&rest))?;
        }
        // Nothing more is read, even if other processes still hold the pipe's other end.
        let Self { pipe, commits, subtask, attempt, is_truncated, copy, is_from_save, activity, .. } = self;
        drop(pipe);
        let Some(results) = results else { return Ok(()) };
        let writer = if let DrainTarget::Result(writer, _) = target { Some(writer) } else { None };
        if !commits.recv().unwrap_or(false) {
            if activity.chunks_written.load(Ordering::Relaxed) > 0 {
                note_printed(&results, subtask)?;
            } else if !is_from_save {
                // A note that stays can only make a later attempt fail.
                let _ = results.forget_printed(subtask);
            }
            return Ok(());
        }
        let has_result = !matches!(results.meta(subtask, attempt), Ok(None));
        let refuse = |why: &str, errno| Err(result_error(&format!("subtask {subtask} {why}"), errno));
        let committed = match (writer, copy) {
            (Some(_), _) if is_truncated => {
                let why = "has a process outside its rank that still had its standard output open (--result stdout)";
                return refuse(why, Errno::EPIPE);
            }
            (Some(_), _) if has_result => {
                let why = "has committed a result, and --result stdout makes its output the result: leave one of them out";
                return refuse(why, Errno::EEXIST);
            }
            _ if has_result => Ok(()),
            _ if lacks_output => {
                let why = "has gone on from a save, and its result would lack what it had printed before: print only at the \
                           end, or use dcspool result";
                return refuse(why, Errno::ENODATA);
            }
            (Some(writer), _) => writer.finish().map(drop),
            (None, copy) => copy.map_or(Ok(()), OutputCopy::commit),
        };
        committed.map_err(|error| unwritten_result(subtask, &error))
    }

    fn ends_soon(&self) -> bool {
        let mut fds = [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, LAST_BYTES_TIMEOUT_MS) == Ok(1)
            && fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP))
    }

    /// Blocks until bytes are read; returns `None` at the end of the stream.
    fn read_chunk(&mut self, scratch: &mut [u8]) -> Option<usize> {
        loop {
            if self.remaining_bytes.is_none() {
                let mut fds = [
                    PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN),
                    PollFd::new(self.wakeup.as_fd(), PollFlags::POLLIN),
                ];
                if poll(&mut fds, PollTimeout::NONE).is_err() {
                    continue;
                }
                if let Some(events) = fds[1].revents()
                    && events.contains(PollFlags::POLLIN)
                {
                    // What is in the pipe by this time still counts as the rank's output.
                    self.remaining_bytes = Some(bytes_readable(&self.pipe).unwrap_or(0));
                }
            }
            let room = self.remaining_bytes.unwrap_or(scratch.len()).min(scratch.len());
            if room == 0 {
                let mut fds = [PollFd::new(self.pipe.as_fd(), PollFlags::empty())];
                self.is_truncated = poll(&mut fds, PollTimeout::ZERO) == Ok(0);
                return None;
            }
            match read(&self.pipe, &mut scratch[..room]) {
                Ok(0) => return None,
                Ok(count) => {
                    self.remaining_bytes = self.remaining_bytes.map(|remaining| remaining - count);
                    return Some(count);
                }
                Err(Errno::EINTR | Errno::EAGAIN) => {}
                Err(_) => return None,
            }
        }
    }

    fn handle_chunk(&mut self, target: &mut DrainTarget, bytes: &[u8]) -> Result<(), OutputStoreError> {
        if let Some(copy) = &mut self.copy {
            copy.append(bytes);
        }
        match target {
            DrainTarget::Result(writer, _) => {
                return writer.append(bytes).map_err(|error| unwritten_result(self.subtask, &error));
            }
            DrainTarget::Descriptor(descriptor) => {
                return write_all(descriptor, bytes).map_err(|errno| OutputStoreError {
                    stage: LaunchStage::Output,
                    errno: errno as i32,
                    text: format!("cannot write the output of subtask {}: {}", self.subtask, errno.desc()),
                });
            }
            DrainTarget::File(..) => {}
        }
        let Some(mut lines) = self.lines.take() else {
            return self.write_to_file(target, &self.frame(bytes));
        };
        let mut passed = Ok(());
        lines.push(bytes, |piece| {
            if passed.is_ok() {
                passed = self.write_when_line_is_whole(target, piece);
            }
        });
        self.lines = Some(lines);
        passed
    }

    fn frame(&self, bytes: &[u8]) -> OutputFrame {
        let Self { subtask, attempt, rank, stderr: is_stderr, .. } = *self;
        OutputFrame { subtask, attempt, rank, is_stderr, is_last: false, bytes: bytes.to_vec() }
    }

    fn write_when_line_is_whole(
        &mut self,
        target: &DrainTarget,
        bytes: &[u8],
    ) -> Result<(), OutputStoreError> {
        let piece = self.frame(bytes);
        match self.long_lines.keep_if_unfinished(&piece) {
            Ok(true) => Ok(()),
            Ok(false) => self.write_to_file(target, &piece),
            Err(error) => Err(OutputStoreError {
                stage: LaunchStage::Output,
                errno: Errno::EIO as i32,
                text: error.to_string(),
            }),
        }
    }

    fn write_to_file(&mut self, target: &DrainTarget, piece: &OutputFrame) -> Result<(), OutputStoreError> {
        let DrainTarget::File(file, _) = target else { return Ok(()) };
        Ok(file.append(piece, &mut self.long_lines)?)
    }
}

fn note_printed(results: &ResultStore, subtask: SubtaskId) -> Result<(), OutputStoreError> {
    results.note_printed(subtask).map_err(|error| unwritten_result(subtask, &error.into()))
}

pub(super) fn unwritten_result(subtask: SubtaskId, error: &ResultWriteError) -> OutputStoreError {
    let errno = match error {
        ResultWriteError::File(error) => error.errno(),
        ResultWriteError::Format(_) => None,
    };
    result_error(&format!("the result of subtask {subtask}: {error}"), errno.unwrap_or(Errno::EINVAL))
}

pub(super) fn result_error(text: &str, errno: Errno) -> OutputStoreError {
    OutputStoreError { stage: LaunchStage::Result, errno: errno as i32, text: text.to_owned() }
}
