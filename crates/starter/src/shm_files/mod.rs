//! Files in /dev/shm that go with their job. Linux does not record who has created a file, so the starter is signalled
//! when one appears, and looks at once who has it (`creator`). A job's files are listed in /dev/shm (`list`), so that
//! those of a step last until its script ends, and survive no starter that is killed.

mod creator;
mod list;

pub use list::remove_shm_files;

use dc_host::process::syscalls::signal_next_creation;
use dc_model::wire::StarterHello;
use list::ShmFileOwner;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsFd;
use std::sync::mpsc::{Sender, channel};
use std::time::{Instant, SystemTime};

const SHM_DIR: &str = "/dev/shm";
/// Searches take at most one part in this many of the time, however fast files are created.
const TIME_PER_SEARCH_TIME: u32 = 20;

#[derive(Debug)]
enum WatchState {
    /// No file has appeared yet.
    Idle(File),
    /// A thread searches at each message.
    Searching(Sender<()>),
}

#[derive(Debug)]
pub struct ShmFileWatch {
    state: Option<WatchState>,
    /// The owner of the files of a process whose environment names no script.
    owner: ShmFileOwner,
    since: SystemTime,
}

impl ShmFileWatch {
    /// Has SIGIO sent when a file appears. `None` if that cannot be done, or the job is a step that does not know its
    /// script.
    pub fn start(hello: &StarterHello) -> Option<Self> {
        let of_script = ShmFileOwner::from_environment(hello.env.iter().map(Vec::as_slice));
        let own = if hello.options.mpi.is_step() { None } else { Some(ShmFileOwner::whole_job(hello.job)) };
        let owner = of_script.filter(|_| !hello.host.is_script).or(own)?;
        let dir = File::open(SHM_DIR).ok()?;
        signal_next_creation(dir.as_fd()).ok()?;
        Some(Self { state: Some(WatchState::Idle(dir)), owner, since: SystemTime::now() })
    }

    pub fn on_sigio(&mut self) {
        if let Some(WatchState::Idle(dir)) = self.state.take_if(|it| matches!(it, WatchState::Idle(_))) {
            let (send, signals) = channel();
            let owner = self.owner.clone();
            let since = self.since;
            let search = move || {
                let mut judged = BTreeSet::new();
                for () in signals {
                    let started = Instant::now();
                    let _ = signal_next_creation(dir.as_fd());
                    for (file, named) in creator::new_files_of_descendants(&mut judged, since) {
                        named.as_ref().unwrap_or(&owner).add(&file);
                    }
                    std::thread::sleep(creator::pause_after(started.elapsed() * TIME_PER_SEARCH_TIME));
                }
            };
            let thread = std::thread::Builder::new().name("shm".to_owned()).spawn(search);
            self.state = if thread.is_ok() { Some(WatchState::Searching(send)) } else { None };
        }
        if let Some(WatchState::Searching(thread)) = &self.state {
            let _ = thread.send(());
        }
    }
}
