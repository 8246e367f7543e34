//! Worker threads for calls that may block: each takes one task after another, and an eventfd wakes the loop
//! when a result is ready. Threads are started on demand.

use nix::sys::eventfd::{EfdFlags, EventFd};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// Limit of worker threads in the pool. There are several, because a hung sweep of processes or a slow disk blocks one
/// of them.
const THREADS_MAX: usize = 8;

/// Sends results of blocking tasks to the event loop, from any thread.
#[derive(Debug)]
pub struct PoolResultSender<T> {
    queue: Sender<T>,
    wake_fd: Arc<EventFd>,
}

impl<T> Clone for PoolResultSender<T> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), wake_fd: Arc::clone(&self.wake_fd) }
    }
}

impl<T> PoolResultSender<T> {
    /// Queues a result for the loop. Dropped if the loop has ended.
    pub fn send(&self, item: T) {
        let _ = self.queue.send(item);
        // Fails when the counter is full, and then the loop is awake anyway.
        let _ = self.wake_fd.write(1);
    }
}

type PoolTaskFn<T> = Box<dyn FnOnce() -> T + Send>;

#[derive(Debug)]
struct PoolQueue<T> {
    tasks: VecDeque<PoolTask<T>>,
    idle: usize,
    threads: usize,
}

struct PoolTask<T>(PoolTaskFn<T>);

impl<T> std::fmt::Debug for PoolTask<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Act")
    }
}

#[derive(Debug)]
struct PoolShared<T> {
    waiting: Mutex<PoolQueue<T>>,
    task_added: Condvar,
}

impl<T> PoolShared<T> {
    fn lock_queue(&self) -> MutexGuard<'_, PoolQueue<T>> {
        // Tasks run without the lock, so a panic cannot leave the queue inconsistent.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub struct BlockingPool<T> {
    shared: Arc<PoolShared<T>>,
    sender: PoolResultSender<T>,
    results: Receiver<T>,
}

impl<T: Send + 'static> BlockingPool<T> {
    pub fn new() -> io::Result<Self> {
        let wake_fd = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let (queue, results) = channel();
        let waiting = PoolQueue { tasks: VecDeque::new(), idle: 0, threads: 0 };
        let shared = PoolShared { waiting: Mutex::new(waiting), task_added: Condvar::new() };
        Ok(Self {
            shared: Arc::new(shared),
            sender: PoolResultSender { queue, wake_fd: Arc::new(wake_fd) },
            results,
        })
    }

    /// Returns a handle with which other threads send results to the event loop.
    #[must_use]
    pub fn sender(&self) -> PoolResultSender<T> {
        self.sender.clone()
    }

    /// The eventfd that becomes readable when a task's result is ready.
    #[must_use]
    pub fn wake_fd(&self) -> BorrowedFd<'_> {
        self.sender.wake_fd.as_fd()
    }

    /// Runs `task` on a worker thread; [`BlockingPool::next`] returns its result.
    pub fn start(&self, task: impl FnOnce() -> T + Send + 'static) {
        let mut waiting = self.shared.lock_queue();
        waiting.tasks.push_back(PoolTask(Box::new(task)));
        if waiting.idle >= waiting.tasks.len() || waiting.threads >= THREADS_MAX {
            self.shared.task_added.notify_one();
            return;
        }
        let (shared, sender) = (Arc::clone(&self.shared), self.sender.clone());
        match std::thread::Builder::new().name("work".to_owned()).spawn(move || run_worker(&shared, &sender))
        {
            Ok(_) => waiting.threads += 1,
            // The existing threads will take it; if there are none it runs here, late rather than never.
            Err(_) if waiting.threads > 0 => self.shared.task_added.notify_one(),
            Err(_) => {
                let task = waiting.tasks.pop_back();
                drop(waiting);
                if let Some(PoolTask(task)) = task {
                    self.sender.send(task());
                }
            }
        }
    }

    /// Like [`BlockingPool::start`], for a task that may take minutes: it gets a thread outside of the pool.
    pub fn start_on_own_thread(&self, task: impl FnOnce() -> T + Send + 'static) {
        let (give, take) = channel::<PoolTaskFn<T>>();
        let sender = self.sender();
        let run = move || take.into_iter().for_each(|task| sender.send(task()));
        match std::thread::Builder::new().name("long work".to_owned()).spawn(run) {
            Ok(_) => drop(give.send(Box::new(task))),
            Err(_) => self.start(task),
        }
    }

    /// Clears the eventfd; then take all results with [`BlockingPool::next`].
    pub fn clear_wake_fd(&self) {
        let _ = self.sender.wake_fd.read();
    }

    /// Takes the result of the next finished task, if there is one.
    #[must_use]
    pub fn next(&self) -> Option<T> {
        self.results.try_recv().ok()
    }
}

fn run_worker<T>(shared: &PoolShared<T>, sender: &PoolResultSender<T>) {
    loop {
        let task = {
            let mut waiting = shared.lock_queue();
            loop {
                if let Some(task) = waiting.tasks.pop_front() {
                    break task;
                }
                waiting.idle += 1;
                waiting = shared.task_added.wait(waiting).unwrap_or_else(PoisonError::into_inner);
                waiting.idle -= 1;
            }
        };
        sender.send(task.0());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    #[test]
    fn results_wake_the_loop_and_a_slow_task_blocks_no_others() {
        let workers = BlockingPool::new().unwrap();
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
            let mut fds = [PollFd::new(workers.wake_fd(), PollFlags::POLLIN)];
            assert_eq!(poll(&mut fds, PollTimeout::from(20_000u16)), Ok(1), "an answer in time");
            workers.clear_wake_fd();
            got.extend(std::iter::from_fn(|| workers.next()));
        }
        got.sort_unstable();
        assert_eq!(got, (1..=20).collect::<Vec<_>>());
        go.send(()).unwrap();
    }
}
