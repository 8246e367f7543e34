//! Worker threads for calls that may block: each takes one task after another, and puts its result into the
//! event loop's mailbox. Threads are started on demand.

use dc_sys::mailbox::Mailbox;
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// Limit of worker threads in the pool. There are several, because a hung sweep of processes or a slow disk blocks one
/// of them.
const THREADS_MAX: usize = 8;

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
        f.write_str("PoolTask")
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
    /// The results of finished tasks. Other threads may add messages for the event loop too.
    pub results: Mailbox<T>,
}

impl<T: Send + 'static> BlockingPool<T> {
    pub fn new() -> io::Result<Self> {
        let waiting = PoolQueue { tasks: VecDeque::new(), idle: 0, threads: 0 };
        let shared = PoolShared { waiting: Mutex::new(waiting), task_added: Condvar::new() };
        Ok(Self { shared: Arc::new(shared), results: Mailbox::new()? })
    }

    /// Runs `task` on a worker thread.
    pub fn start(&self, task: impl FnOnce() -> T + Send + 'static) {
        let mut waiting = self.shared.lock_queue();
        waiting.tasks.push_back(PoolTask(Box::new(task)));
        if waiting.idle >= waiting.tasks.len() || waiting.threads >= THREADS_MAX {
            self.shared.task_added.notify_one();
            return;
        }
        let (shared, results) = (Arc::clone(&self.shared), self.results.clone());
        match std::thread::Builder::new().name("work".to_owned()).spawn(move || run_worker(&shared, &results))
        {
            Ok(_) => waiting.threads += 1,
            // The existing threads will take it; if there are none it runs here, late rather than never.
            Err(_) if waiting.threads > 0 => self.shared.task_added.notify_one(),
            Err(_) => {
                let task = waiting.tasks.pop_back();
                drop(waiting);
                if let Some(PoolTask(task)) = task {
                    self.results.push(task());
                }
            }
        }
    }

    /// Like [`BlockingPool::start`], for a task that may take minutes: it gets a thread outside of the pool.
    pub fn start_on_own_thread(&self, task: impl FnOnce() -> T + Send + 'static) {
        let (give, take) = channel::<PoolTaskFn<T>>();
        let results = self.results.clone();
        let run = move || take.into_iter().for_each(|task| results.push(task()));
        match std::thread::Builder::new().name("long work".to_owned()).spawn(run) {
            Ok(_) => drop(give.send(Box::new(task))),
            Err(_) => self.start(task),
        }
    }
}

fn run_worker<T>(shared: &PoolShared<T>, results: &Mailbox<T>) {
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
        results.push(task.0());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let results = workers.results.take_within(std::time::Duration::from_secs(20));
            assert!(!results.is_empty(), "an answer in time");
            got.extend(results);
        }
        got.sort_unstable();
        assert_eq!(got, (1..=20).collect::<Vec<_>>());
        go.send(()).unwrap();
    }
}
