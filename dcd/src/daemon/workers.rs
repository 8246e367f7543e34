//! Worker threads for calls that may block: each takes one task after another, and an eventfd wakes the loop
//! when a result is ready. Threads are started on demand.

use nix::sys::eventfd::{EfdFlags, EventFd};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// Several threads, because a hung sweep or a slow disk blocks one of them.
const THREADS_MAX: usize = 8;

/// Sends results to the loop, from any thread.
#[derive(Debug)]
pub struct ResultSender<T> {
    queue: Sender<T>,
    bell: Arc<EventFd>,
}

impl<T> Clone for ResultSender<T> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), bell: Arc::clone(&self.bell) }
    }
}

impl<T> ResultSender<T> {
    /// Queues a result for the loop. Dropped if the loop has ended.
    pub fn send(&self, item: T) {
        let _ = self.queue.send(item);
        // Fails when the counter is full, and then the loop is awake anyway.
        let _ = self.bell.write(1);
    }
}

type Act<T> = Box<dyn FnOnce() -> T + Send>;

#[derive(Debug)]
struct Waiting<T> {
    acts: VecDeque<ActOf<T>>,
    idle: usize,
    threads: usize,
}

struct ActOf<T>(Act<T>);

impl<T> std::fmt::Debug for ActOf<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Act")
    }
}

#[derive(Debug)]
struct Shared<T> {
    waiting: Mutex<Waiting<T>>,
    more: Condvar,
}

impl<T> Shared<T> {
    fn waiting(&self) -> MutexGuard<'_, Waiting<T>> {
        // Tasks run without the lock, so a panic cannot leave the queue inconsistent.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub struct Workers<T> {
    shared: Arc<Shared<T>>,
    sender: ResultSender<T>,
    answers: Receiver<T>,
}

impl<T: Send + 'static> Workers<T> {
    pub fn new() -> io::Result<Self> {
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let (queue, answers) = channel();
        let waiting = Waiting { acts: VecDeque::new(), idle: 0, threads: 0 };
        let shared = Shared { waiting: Mutex::new(waiting), more: Condvar::new() };
        Ok(Self { shared: Arc::new(shared), sender: ResultSender { queue, bell: Arc::new(bell) }, answers })
    }

    /// A sender for other threads.
    #[must_use]
    pub fn sender(&self) -> ResultSender<T> {
        self.sender.clone()
    }

    /// The eventfd, to be polled for reading.
    #[must_use]
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.sender.bell.as_fd()
    }

    /// Runs `task` on a worker thread; [`BlockingPool::next`] returns its result.
    pub fn start(&self, act: impl FnOnce() -> T + Send + 'static) {
        let mut waiting = self.shared.waiting();
        waiting.acts.push_back(ActOf(Box::new(act)));
        if waiting.idle >= waiting.acts.len() || waiting.threads >= THREADS_MAX {
            self.shared.more.notify_one();
            return;
        }
        let (shared, sender) = (Arc::clone(&self.shared), self.sender.clone());
        match std::thread::Builder::new().name("work".to_owned()).spawn(move || serve(&shared, &sender)) {
            Ok(_) => waiting.threads += 1,
            // The existing threads will take it; if there are none it runs here, late rather than never.
            Err(_) if waiting.threads > 0 => self.shared.more.notify_one(),
            Err(_) => {
                let act = waiting.acts.pop_back();
                drop(waiting);
                if let Some(ActOf(act)) = act {
                    self.sender.send(act());
                }
            }
        }
    }

    /// Like [`BlockingPool::start`], for a task that may take minutes: it gets a thread outside of the pool.
    pub fn start_long(&self, act: impl FnOnce() -> T + Send + 'static) {
        let (give, take) = channel::<Act<T>>();
        let sender = self.sender();
        let run = move || take.into_iter().for_each(|act| sender.send(act()));
        match std::thread::Builder::new().name("long work".to_owned()).spawn(run) {
            Ok(_) => drop(give.send(Box::new(act))),
            Err(_) => self.start(act),
        }
    }

    /// Clears the eventfd; then take all results with [`BlockingPool::next`].
    pub fn on_bell(&self) {
        let _ = self.sender.bell.read();
    }

    /// The next result, if one is ready.
    #[must_use]
    pub fn next(&self) -> Option<T> {
        self.answers.try_recv().ok()
    }
}

fn serve<T>(shared: &Shared<T>, sender: &ResultSender<T>) {
    loop {
        let act = {
            let mut waiting = shared.waiting();
            loop {
                if let Some(act) = waiting.acts.pop_front() {
                    break act;
                }
                waiting.idle += 1;
                waiting = shared.more.wait(waiting).unwrap_or_else(PoisonError::into_inner);
                waiting.idle -= 1;
            }
        };
        sender.send(act.0());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    #[test]
    fn answers_wake_the_loop_and_a_slow_act_holds_up_nobody() {
        let workers = Workers::new().unwrap();
        let (go, wait) = channel::<()>();
        workers.start(move || {
            wait.recv().unwrap();
            0
        });
        for i in 1..=20 {
            workers.start(move || i);
        }
        let mut got = Vec::new();
        while got.len() < 20 {
            let mut fds = [PollFd::new(workers.bell(), PollFlags::POLLIN)];
            assert_eq!(poll(&mut fds, PollTimeout::from(20_000u16)), Ok(1), "an answer in time");
            workers.on_bell();
            got.extend(std::iter::from_fn(|| workers.next()));
        }
        got.sort_unstable();
        assert_eq!(got, (1..=20).collect::<Vec<_>>());
        go.send(()).unwrap();
    }
}
