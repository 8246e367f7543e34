//! A node as dcd's agent sees it: jobs' directories, starters, and the sockets to them.

use crate::features::hooks::NodeHooks;
use crate::starter::SimStarter;
use dc_model::JobUuid;
use dc_model::cluster::occupancy::OccupancyOrder;
use dc_model::cluster::{FromNode, ToNode};
use dc_model::wire::{FromStarter, StarterHello, ToStarter};
use dc_starter::client::dc_exec_client::DcExecClient;
use dc_starter::client::{NodeJobDir, StarterConnectError, StarterControlEvent, StarterDisconnect};
use dcd::daemon::agent::{AgentHost, JobOpenRefusal, StarterChannel, StarterCleanup};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;

#[derive(Default, Debug)]
pub struct SimSocketQueues {
    pub to_starter: VecDeque<ToStarter>,
    pub to_dcd: VecDeque<StarterControlEvent>,
}

/// One end of a control connection.
#[derive(Default, Debug)]
pub struct SimSocket(pub Rc<RefCell<SimSocketQueues>>);

impl SimSocket {
    /// Whether the other end is closed.
    pub fn is_closed(&self) -> bool {
        Rc::strong_count(&self.0) == 1
    }
}

impl StarterChannel for SimSocket {
    fn send(&mut self, message: &ToStarter) {
        self.0.borrow_mut().to_starter.push_back(message.clone());
    }

    fn waiting_bytes(&self) -> usize {
        0
    }

    fn next_event(&mut self) -> Result<Option<StarterControlEvent>, StarterDisconnect> {
        match self.0.borrow_mut().to_dcd.pop_front() {
            None if self.is_closed() => Err(StarterDisconnect::Ended),
            event => Ok(event),
        }
    }
}

/// A model of a job's directory on a node.
#[derive(Default, Debug)]
pub struct SimJobDirectory {
    /// The number of the directory's last starter.
    pub starter_number: u64,
    /// A killed starter has left its socket and lock files.
    pub has_leftovers: bool,
    /// The saved end reports; `saved_at` is when they were written.
    pub ends: Vec<FromStarter>,
    pub saved_at: u64,
}

impl SimJobDirectory {
    pub fn load_ends(&self, clock: u64) -> Vec<FromStarter> {
        self.ends.iter().map(|end| end.clone().with_added_age(clock - self.saved_at)).collect()
    }
}

/// Background work of dcd's threads.
#[derive(Clone, Debug)]
pub enum SimDcdTask {
    Open(JobUuid, u64),
    Connect(JobUuid),
    CleanUp(StarterCleanup),
}

#[derive(Debug)]
pub enum SimAgentRequest {
    Send(FromNode),
    HangUp(String),
    Work(SimDcdTask),
    Occupancy(OccupancyOrder),
}

#[derive(Default, Debug)]
pub struct SimMachine {
    /// dcd acts through dc-exec.
    pub has_exec: bool,
    pub epoch_seen: u32,
    pub directories: BTreeMap<JobUuid, SimJobDirectory>,
    pub starters: BTreeMap<JobUuid, SimStarter>,
    /// `None` if the node has neither a prolog nor an epilog.
    pub hooks: Option<NodeHooks>,
    /// What the agent has asked for during the current event.
    pub requests: Vec<SimAgentRequest>,
}

impl SimMachine {
    /// Returns a job directory that is only a name: nothing is opened or executed.
    pub fn job_dir_of(&self, job: JobUuid) -> NodeJobDir {
        let exec = DcExecClient::new(Path::new(""));
        NodeJobDir::new(job, PathBuf::new(), self.has_exec.then_some((&exec, 1000)))
    }

    pub fn connect(&mut self, job: JobUuid) -> Result<SimSocket, StarterConnectError> {
        let starter = self.starters.get_mut(&job).ok_or(StarterConnectError::Dead { dir: String::new() })?;
        let socket = SimSocket::default();
        starter.backlog = Some(SimSocket(Rc::clone(&socket.0)));
        Ok(socket)
    }
}

impl AgentHost for SimMachine {
    type StarterChannel = SimSocket;
    type Opening = ();

    fn send(&mut self, message: &FromNode, _: u64) -> Result<(), String> {
        self.requests.push(SimAgentRequest::Send(message.clone()));
        Ok(())
    }

    fn disconnect(&mut self, why: &str, _: bool, _: u64) {
        self.requests.push(SimAgentRequest::HangUp(why.to_owned()));
    }

    fn epoch_seen(&self) -> u32 {
        self.epoch_seen
    }

    fn accept_scheduler(&mut self, epoch: u32, _: u64) -> Result<(), String> {
        self.epoch_seen = epoch;
        Ok(())
    }

    fn prepare_job(&mut self, _: u32, _: Vec<u8>, _: &mut StarterHello) -> Result<(), JobOpenRefusal> {
        Ok(())
    }

    fn open(&mut self, job: JobUuid, (): (), number: u64) -> NodeJobDir {
        self.requests.push(SimAgentRequest::Work(SimDcdTask::Open(job, number)));
        self.job_dir_of(job)
    }

    fn job_dir(&self, job: JobUuid) -> Option<NodeJobDir> {
        self.directories.contains_key(&job).then(|| self.job_dir_of(job))
    }

    fn connect_starter(&mut self, job_dir: NodeJobDir) -> Option<Result<SimSocket, StarterConnectError>> {
        if !self.has_exec {
            return Some(self.connect(job_dir.job()));
        }
        self.requests.push(SimAgentRequest::Work(SimDcdTask::Connect(job_dir.job())));
        None
    }

    fn is_starter_alive(&self, job_dir: &NodeJobDir) -> bool {
        self.starters.contains_key(&job_dir.job())
    }

    fn clean_up(&mut self, cleanup: StarterCleanup) {
        self.requests.push(SimAgentRequest::Work(SimDcdTask::CleanUp(cleanup)));
    }

    fn store_announcement(&mut self, message: ToNode) -> Result<(), String> {
        if let ToNode::Occupancy(order) = message {
            self.requests.push(SimAgentRequest::Occupancy(order));
        }
        Ok(())
    }

    fn on_close(&mut self, job: JobUuid, _: bool) {
        if let Some(hooks) = &mut self.hooks
            && self.starters.contains_key(&job)
        {
            hooks.on_closing(job);
        }
    }

    fn on_job_gone(&mut self, job: JobUuid) {
        if let Some(hooks) = &mut self.hooks {
            hooks.on_closed(job);
        }
    }

    fn on_welcome(&mut self, _: u64) -> Option<FromNode> {
        Some(FromNode::Occupancy(self.hooks.as_ref()?.list()))
    }
}
