//! Output that goes into a file shared by ranks, or becomes a result. One thread per stream reads the rank's
//! pipe and writes, so that a slow or hanging disk holds up its own ranks and nothing else.

use super::files::FileTrouble;
use super::lines::Lines;
use super::lookups::{Answer, Answers};
use super::shared::SharedFile;
use super::table::AttemptKey;
use dc_host::process::calls::bytes_readable;
use dc_model::wire::{LINE_BYTES_MAX, Launch, Output};
use dc_model::{Attempt, LaunchStage, Rank, SubtaskId};
use dc_spool::result::{Results, Writer};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::unistd::read;
use std::collections::{HashMap, HashSet, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};

const READ_BYTES: usize = LINE_BYTES_MAX;
/// Small, because read buffers are on the heap.
const STACK_BYTES: usize = 256 << 10;

/// Why a rank's output could not be stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failed {
    pub stage: LaunchStage,
    pub errno: i32,
    /// The message for the user.
    pub text: String,
}

impl From<FileTrouble> for Failed {
    fn from(trouble: FileTrouble) -> Self {
        Self { stage: LaunchStage::Output, errno: trouble.errno as i32, text: trouble.text }
    }
}

/// The destination of a drained stream.
#[derive(Debug)]
pub enum Into {
    /// A file shared with other streams, and an optional marker line to write first.
    File(Arc<SharedFile>, Option<String>),
    Result(Writer, Results),
}

struct Drain {
    pipe: Arc<OwnedFd>,
    bell: Arc<EventFd>,
    commits: Receiver<bool>,
    subtask: SubtaskId,
    attempt: Attempt,
    rank: Rank,
    stderr: bool,
    lines: Option<Lines>,
    /// Bytes still to read. Set once the timeout for processes that hold the pipe open has expired.
    owed_bytes: Option<usize>,
    /// The pipe was closed while a process could still write to it.
    is_cut: bool,
}

#[derive(Debug)]
struct Held {
    bell: Arc<EventFd>,
    /// The pipe of a stream that becomes the result, as long as it is being read.
    result_pipe: Option<Weak<OwnedFd>>,
    commits: Sender<bool>,
    rung: bool,
}

/// All drained streams, by attempt.
#[derive(Debug, Default)]
pub struct Drains {
    held: HashMap<AttemptKey, (usize, Vec<Held>)>,
    /// How many attempts may release their cores while their results are synced.
    vacated_max: usize,
    vacated: HashSet<AttemptKey>,
    /// Attempts that keep their cores until fewer results are being synced.
    crowded: VecDeque<AttemptKey>,
}

impl Drains {
    /// Starts a thread that drains a pipe of an attempt; it sends [`HelperEvent::Drained`] at the end.
    ///
    /// # Errors
    /// When no thread or descriptor is available.
    pub fn start(
        &mut self,
        key: AttemptKey,
        (launch, stderr): (&Launch, bool),
        pipe: OwnedFd,
        into: Into,
        unbuffered: bool,
        answers: Answers,
    ) -> nix::Result<()> {
        let bell = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (sender, commits) = channel();
        let pipe = Arc::new(pipe);
        let result_pipe = matches!(into, Into::Result(..)).then(|| Arc::downgrade(&pipe));
        let drain = Drain {
            pipe,
            bell: Arc::clone(&bell),
            commits,
            subtask: launch.subtask,
            attempt: launch.attempt,
            rank: launch.rank,
            stderr,
            lines: (!unbuffered).then(Lines::default),
            owed_bytes: None,
            is_cut: false,
        };
        let thread = std::thread::Builder::new().name("drain".to_owned()).stack_size(STACK_BYTES);
        let run = move || {
            let file = if let Into::File(file, _) = &into { Some(Arc::clone(file)) } else { None };
            let failed = drain.run(into).err();
            file.and_then(|file| file.warning())
                .into_iter()
                .for_each(|text| answers.send(Answer::Notice(text)));
            answers.send(Answer::Drained { key, failed });
        };
        thread.spawn(run).map_err(|_| Errno::EAGAIN)?;
        let (left, held) = self.held.entry(key).or_default();
        *left += 1;
        held.push(Held { bell, result_pipe, commits: sender, rung: false });
        Ok(())
    }

    /// Sets how many attempts may release their cores while their results are synced.
    pub fn set_vacated_max(&mut self, most: usize) {
        self.vacated_max = most;
    }

    /// Returns whether an ended attempt may release its cores before its result is synced. If too many have, it is
    /// queued for [`OutputDrains::next_early_release`].
    pub fn may_vacate(&mut self, key: AttemptKey) -> bool {
        let has_result = |(_, held): &(usize, Vec<Held>)| held.iter().any(|held| held.result_pipe.is_some());
        if !self.held.get(&key).is_some_and(has_result) {
            return false;
        }
        if self.vacated.len() >= self.vacated_max {
            self.crowded.push_back(key);
            return false;
        }
        self.vacated.insert(key)
    }

    /// Pops the next queued attempt that may release its cores.
    pub fn next_vacated(&mut self) -> Option<AttemptKey> {
        if self.vacated.len() >= self.vacated_max {
            return None;
        }
        while let Some(key) = self.crowded.pop_front() {
            if self.held.contains_key(&key) {
                self.vacated.insert(key);
                return Some(key);
            }
        }
        None
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Whether a stream of this attempt is still being drained.
    #[must_use]
    pub fn holds(&self, key: AttemptKey) -> bool {
        self.held.contains_key(&key)
    }

    /// Whether some process can still write to the stream that becomes this attempt's result.
    #[must_use]
    pub fn is_result_open(&self, key: AttemptKey) -> bool {
        let held = self.held.get(&key).into_iter().flat_map(|(_, held)| held);
        held.filter_map(|held| held.result_pipe.as_ref()?.upgrade()).any(|pipe| {
            let mut fds = [PollFd::new(pipe.as_fd(), PollFlags::empty())];
            poll(&mut fds, PollTimeout::ZERO) == Ok(0)
        })
    }

    /// Records that one stream of an attempt is drained; returns whether it was the last.
    pub fn on_drained(&mut self, key: AttemptKey) -> bool {
        let Some((left, _)) = self.held.get_mut(&key) else { return false };
        *left -= 1;
        let is_last = *left == 0;
        if is_last {
            self.abandon(key);
        }
        is_last
    }

    /// Notifies the drain threads of the rank's end; `counts` says whether the output may become the result.
    pub fn on_rank_ended(&self, key: AttemptKey, counts: bool) {
        for held in self.held.get(&key).iter().flat_map(|(_, held)| held) {
            // Fails if the thread has ended, which needs no answer any more.
            let _ = held.commits.send(counts);
        }
    }

    /// Stops waiting for processes that still hold the attempt's pipes open; returns false if that was done before.
    pub fn on_time_over(&mut self, key: AttemptKey) -> bool {
        let Some((_, held)) = self.held.get_mut(&key) else { return false };
        let mut is_news = false;
        for held in held.iter_mut().filter(|held| !held.rung) {
            let _ = held.bell.write(1);
            (held.rung, is_news) = (true, true);
        }
        is_news
    }

    /// Stops waiting for this attempt's streams, such as those on a disk that hangs.
    pub fn abandon(&mut self, key: AttemptKey) -> bool {
        self.vacated.remove(&key);
        self.held.remove(&key).is_some()
    }

    /// Discards all pending results after all ranks were killed.
    pub fn on_all_ended(&self) {
        self.held.keys().for_each(|key| self.on_rank_ended(*key, false));
    }
}

impl Drain {
    fn run(mut self, mut into: Into) -> Result<(), Failed> {
        if let Into::File(file, mark) = &into {
            file.begin(mark.as_deref())?;
        }
        let mut scratch = vec![0; READ_BYTES];
        while let Some(count) = self.next(&mut scratch) {
            self.take(&mut into, &scratch[..count])?;
        }
        let rest = self.lines.as_mut().map(Lines::finish).unwrap_or_default();
        if !rest.is_empty() {
            self.pass_on(&mut into, &rest)?;
        }
        // Nothing more is read, even if other processes still hold the pipe's other end.
        let Self { pipe, commits, subtask, attempt, is_cut, .. } = self;
        drop(pipe);
        match into {
            Into::Result(..) if is_cut && commits.recv().unwrap_or(false) => Err(result_failed(
                &format!(
                    "subtask {subtask}: a process outside its rank still had its standard output open \
                     (--result stdout)"
                ),
                Errno::EPIPE,
            )),
            Into::Result(writer, results) if commits.recv().unwrap_or(false) => {
                commit(writer, &results, subtask, attempt)
            }
            Into::File(..) | Into::Result(..) => Ok(()),
        }
    }

    /// Blocks until bytes are read; returns `None` at the end of the stream.
    fn next(&mut self, scratch: &mut [u8]) -> Option<usize> {
        loop {
            if self.owed_bytes.is_none() {
                let mut fds = [
                    PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN),
                    PollFd::new(self.bell.as_fd(), PollFlags::POLLIN),
                ];
                if poll(&mut fds, PollTimeout::NONE).is_err() {
                    continue;
                }
                if fds[1].revents().is_some_and(|events| events.contains(PollFlags::POLLIN)) {
                    // What is in the pipe by this time still counts as the rank's output.
                    self.owed_bytes = Some(bytes_readable(&self.pipe).unwrap_or(0));
                }
            }
            let room = self.owed_bytes.unwrap_or(scratch.len()).min(scratch.len());
            if room == 0 {
                let mut fds = [PollFd::new(self.pipe.as_fd(), PollFlags::empty())];
                self.is_cut = poll(&mut fds, PollTimeout::ZERO) == Ok(0);
                return None;
            }
            match read(&self.pipe, &mut scratch[..room]) {
                Ok(0) => return None,
                Ok(count) => {
                    self.owed_bytes = self.owed_bytes.map(|owed| owed - count);
                    return Some(count);
                }
                Err(Errno::EINTR | Errno::EAGAIN) => {}
                Err(_) => return None,
            }
        }
    }

    fn take(&mut self, into: &mut Into, bytes: &[u8]) -> Result<(), Failed> {
        if let Into::Result(writer, _) = into {
            return writer.append(bytes).map_err(|error| result_failed(&error.to_string(), Errno::EIO));
        }
        let Some(mut lines) = self.lines.take() else { return self.pass_on(into, bytes) };
        let mut passed = Ok(());
        lines.push(bytes, |piece| {
            if passed.is_ok() {
                passed = self.pass_on(into, piece);
            }
        });
        self.lines = Some(lines);
        passed
    }

    fn pass_on(&self, into: &mut Into, bytes: &[u8]) -> Result<(), Failed> {
        let Into::File(file, _) = into else { return Ok(()) };
        let Self { subtask, attempt, rank, stderr, .. } = *self;
        file.piece(&Output { subtask, attempt, rank, stderr, last: false, bytes: bytes.to_vec() })?;
        Ok(())
    }
}

fn result_failed(text: &str, errno: Errno) -> Failed {
    Failed { stage: LaunchStage::Result, errno: errno as i32, text: text.to_owned() }
}

fn commit(writer: Writer, results: &Results, subtask: SubtaskId, attempt: Attempt) -> Result<(), Failed> {
    if !matches!(results.meta(subtask, attempt), Ok(None)) {
        let text = format!(
            "subtask {subtask} has committed a result, and --result stdout makes its output the result: \
             leave one of them out"
        );
        return Err(result_failed(&text, Errno::EEXIST));
    }
    let finished = writer.finish();
    finished
        .map(drop)
        .map_err(|error| result_failed(&format!("the result of subtask {subtask}: {error}"), Errno::EIO))
}
