//! A node as dcd's agent sees it: jobs' directories, starters, and the sockets to them.

use crate::starter::Starter;
use dc_model::JobUuid;
use dc_model::cluster::FromNode;
use dc_model::wire::{FromStarter, Hello, ToStarter};
use dc_starter::client::privileged::Privileged;
use dc_starter::client::{ConnectError, Event, JobDir, Lost};
use dcd::daemon::agent::{Channel, Cleanup, Host, Refusal};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;

#[derive(Default, Debug)]
pub struct Queues {
    pub to_starter: VecDeque<ToStarter>,
    pub to_dcd: VecDeque<Event>,
}

/// One end of a control connection.
#[derive(Default, Debug)]
pub struct Socket(pub Rc<RefCell<Queues>>);

impl Socket {
    /// Whether the other end is closed.
    pub fn is_closed(&self) -> bool {
        Rc::strong_count(&self.0) == 1
    }
}

impl Channel for Socket {
    fn send(&mut self, message: &ToStarter) {
        self.0.borrow_mut().to_starter.push_back(message.clone());
    }

    fn waiting_bytes(&self) -> usize {
        0
    }

    fn next_event(&mut self) -> Result<Option<Event>, Lost> {
        match self.0.borrow_mut().to_dcd.pop_front() {
            None if self.is_closed() => Err(Lost::Ended),
            event => Ok(event),
        }
    }
}

/// A model of a job's directory on a node.
#[derive(Default, Debug)]
pub struct Directory {
    /// The number of the directory's last starter.
    pub number: u64,
    /// A killed starter has left its socket and lock files.
    pub has_remains: bool,
    /// The saved end reports; `saved_at` is when they were written.
    pub ends: Vec<FromStarter>,
    pub saved: u64,
}

impl Directory {
    pub fn load_ends(&self, clock: u64) -> Vec<FromStarter> {
        self.ends.iter().map(|end| end.clone().aged(clock - self.saved)).collect()
    }
}

/// Background work of dcd's threads.
#[derive(Clone, Debug)]
pub enum Task {
    Open(JobUuid, u64),
    Nodes(JobUuid),
    CleanUp(Cleanup),
}

#[derive(Debug)]
pub enum Request {
    Send(FromNode),
    HangUp(String),
    Work(Task),
}

#[derive(Default, Debug)]
pub struct Machine {
    /// dcd acts through dc-exec.
    pub has_exec: bool,
    pub epoch_seen: u32,
    pub directories: BTreeMap<JobUuid, Directory>,
    pub starters: BTreeMap<JobUuid, Starter>,
    /// What the agent has asked for during the current event.
    pub requests: Vec<Request>,
}

impl Machine {
    /// Returns a job directory that is only a name: nothing is opened or executed.
    pub fn site_of(&self, job: JobUuid) -> JobDir {
        let exec = Privileged::new(Path::new(""));
        JobDir::new(job, PathBuf::new(), self.has_exec.then_some((&exec, 1000)))
    }

    pub fn connect(&mut self, job: JobUuid) -> Result<Socket, ConnectError> {
        let starter = self.starters.get_mut(&job).ok_or(ConnectError::Dead { dir: String::new() })?;
        let socket = Socket::default();
        starter.backlog = Some(Socket(Rc::clone(&socket.0)));
        Ok(socket)
    }
}

impl Host for Machine {
    type Channel = Socket;
    type Opening = ();

    fn send(&mut self, message: &FromNode, _: u64) -> Result<(), String> {
        self.requests.push(Request::Send(message.clone()));
        Ok(())
    }

    fn hang_up(&mut self, why: &str, _: bool, _: u64) {
        self.requests.push(Request::HangUp(why.to_owned()));
    }

    fn epoch_seen(&self) -> u32 {
        self.epoch_seen
    }

    fn obey(&mut self, epoch: u32, _: u64) -> Result<(), String> {
        self.epoch_seen = epoch;
        Ok(())
    }

    fn prepare(&mut self, _: u64, _: u32, _: Vec<u8>, _: &mut Hello) -> Result<(), Refusal> {
        Ok(())
    }

    fn open(&mut self, job: JobUuid, (): (), number: u64) -> JobDir {
        self.requests.push(Request::Work(Task::Open(job, number)));
        self.site_of(job)
    }

    fn job_dir(&self, job: JobUuid) -> Option<JobDir> {
        self.directories.contains_key(&job).then(|| self.site_of(job))
    }

    fn reach(&mut self, job_dir: JobDir) -> Option<Result<Socket, ConnectError>> {
        if !self.has_exec {
            return Some(self.connect(job_dir.job()));
        }
        self.requests.push(Request::Work(Task::Nodes(job_dir.job())));
        None
    }

    fn is_alive(&self, job_dir: &JobDir) -> bool {
        self.starters.contains_key(&job_dir.job())
    }

    fn clean_up(&mut self, cleanup: Cleanup) {
        self.requests.push(Request::Work(Task::CleanUp(cleanup)));
    }
}
