//! Carries out the agent's decisions with this node's sockets, files and worker threads.

use super::agent::{Channel, Cleanup, Host, Refusal};
use super::{Answer, System, blocking, facts, job_files};
use dc_model::JobUuid;
use dc_model::cluster::files::JobFile;
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::wire::{Fence, FromStarter, Hello, ToStarter};
use dc_net::PeersChange;
use dc_starter::client;
use dc_starter::client::{ConnectError, Control, Event, JobDir, Life, Lost};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use tracing::debug;

/// A job that is ready to be opened.
#[derive(Debug)]
pub struct Prepared {
    id: u64,
    uid: u32,
    record: Vec<u8>,
    /// The job's own directory for checkpoints and results, if it has one.
    named: Option<PathBuf>,
    /// Files that the job needs on this node.
    files: Vec<JobFile>,
}

impl Channel for Control {
    fn send(&mut self, message: &ToStarter) {
        Control::send(self, message);
    }

    fn waiting_bytes(&self) -> usize {
        Control::waiting_bytes(self)
    }

    fn next_event(&mut self) -> Result<Option<Event>, Lost> {
        Control::next_event(self)
    }
}

/// Wraps a control connection on which the starter repeats every report that dcsched has not acknowledged.
pub fn control(socket: std::os::fd::OwnedFd) -> Control {
    Control::over(socket, None)
}

impl Host for System {
    type Channel = Control;
    type Opening = Prepared;

    fn send(&mut self, message: &FromNode, now: u64) -> Result<(), String> {
        self.uplink.send(message, now)
    }

    fn hang_up(&mut self, why: &str, tells_why: bool, now: u64) {
        if tells_why {
            self.uplink.tell_why(why, now);
        }
        self.uplink.close(now);
    }

    fn epoch_seen(&self) -> u32 {
        self.state.epoch_seen()
    }

    fn obey(&mut self, epoch: u32, lease_ns: u64) -> Result<(), String> {
        self.state.see_epoch(epoch).map_err(|error| error.to_string())?;
        self.uplink.on_success();
        self.uplink.set_lease_ns(lease_ns);
        Ok(())
    }

    fn prepare(
        &mut self,
        id: u64,
        uid: u32,
        record: Vec<u8>,
        hello: &mut Hello,
    ) -> Result<Prepared, Refusal> {
        let (uuid, own) = (hello.job, nix::unistd::geteuid().as_raw());
        let runs_any_user =
            self.exec.is_some() || self.guest.as_ref().is_some_and(|guest| guest.runs_any_user);
        if uid != own && !runs_any_user {
            let why = format!(
                "the job belongs to user {uid}, and this node's dcd runs everything as user {own}: for \
                 jobs of other users it needs node.exec"
            );
            return Err(Refusal { why, of_user: true });
        }
        self.guest.iter().for_each(|guest| guest.localise(&mut hello.env));
        hello.env.extend(self.vouch.clone().map(String::into_bytes));
        if hello.options.resumed_job.is_some() {
            self.waiting.resumed.insert(uuid);
        }
        let asked = std::mem::replace(&mut hello.host, self.facts.inventory.host.clone());
        hello.host.enforced.memory |= asked.enforced.memory;
        hello.host.is_script = asked.is_script;
        hello.host.linger_ms = asked.linger_ms;
        if hello.host.enforced.scripts {
            hello.host.enforced.memory |= asked.enforced.scripts;
            hello.host.step_bytes = asked.step_bytes;
        }
        let named = (!hello.spool.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(&hello.spool)));
        if named.is_none() {
            let dir = self.state.job(uuid);
            let spool = self.shared_dir().map_or(dir, |shared| shared.join(uuid.to_string()));
            hello.spool = spool.as_os_str().as_bytes().to_vec();
        }
        let files = job_files::take(hello, &self.state.job(uuid));
        Ok(Prepared { id, uid, record, named, files })
    }

    fn open(&mut self, uuid: JobUuid, open: Prepared, number: u64) -> JobDir {
        if self.streams.has(uuid) {
            self.note_reader(uuid);
        }
        let exe = self.starter.clone();
        let by = self.exec.as_ref().map(|exec| (exec, open.uid));
        let job_dir = JobDir::new(uuid, self.state.job(uuid), by);
        let opening = blocking::Opening {
            job_dir: job_dir.clone(),
            numbers_dir: self.state.numbers_dir(),
            record: open.record,
            number,
            exe,
            binds: !self.settings.synthetic,
            shared: self.shared_dir().filter(|_| open.named.is_none()),
            named: open.named,
        };
        // A job's own directory is shared by all nodes, and needs no copies.
        let copies = opening.named.is_none().then(|| self.copies.clone());
        copies.iter().for_each(|copies| copies.on_opening(&job_dir));
        let files = self.files_of(open.files, open.uid);
        self.after_prolog(uuid, open.id, open.uid, move || {
            let on_record = |record: &_| copies.iter().for_each(|copies| copies.on_record(record));
            let opened = blocking::open(&opening, &files, on_record);
            if let (Ok(_), Some(copies)) = (&opened, &copies) {
                copies.on_starter(&opening.job_dir);
            }
            Answer::Opened { job: uuid, opened }
        });
        job_dir
    }

    fn job_dir(&self, job: JobUuid) -> Option<JobDir> {
        JobDir::of(job, self.state.job(job), self.exec.as_ref()).ok()
    }

    fn reach(&mut self, job_dir: JobDir) -> Option<Result<Control, ConnectError>> {
        if !job_dir.is_other_users() {
            return Some(job_dir.connect().map(control));
        }
        self.workers.start(move || Answer::Reached { job: job_dir.job(), reached: job_dir.connect() });
        None
    }

    fn is_alive(&self, job_dir: &JobDir) -> bool {
        client::life(job_dir.dir()).is_ok_and(|life| life == Life::Alive)
    }

    fn clean_up(&mut self, cleanup: Cleanup) {
        let (numbers_dir, shared) = (self.state.numbers_dir(), self.shared_dir());
        self.workers.start(move || {
            let (job, did_remove) = (cleanup.job_dir.job(), cleanup.remove);
            let cleaned = blocking::clean_up(&cleanup, &numbers_dir);
            if let (Some(shared), true, true) = (shared, did_remove, cleaned.is_ok()) {
                blocking::remove_shared(&shared, job);
            }
            let ends = if did_remove { Vec::new() } else { client::ends::load(&cleanup.job_dir) };
            Answer::CleanedUp { job, did_remove, cleaned, ends }
        });
    }

    fn is_congested(&mut self) -> bool {
        self.uplink.is_congested()
    }

    fn load(&self) -> (u32, u64) {
        (facts::load_centi(), facts::memory_free_bytes())
    }

    fn spool_percent(&self) -> u8 {
        self.spool_percent.get().unwrap_or(0)
    }

    fn unix_ms(&self) -> u64 {
        std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
    }

    fn store(&mut self, message: ToNode) -> Result<(), String> {
        match (message, &self.identities) {
            (ToNode::Position(position), _) => {
                if let Err(error) = self.state.see_position(position) {
                    debug!("{error}");
                }
            }
            (ToNode::Fetch { job }, _) => drop(self.waiting.resumed.insert(job)),
            (ToNode::Peers { mut nodes }, _) => {
                if let Some(guest) = &mut self.guest {
                    nodes.iter_mut().for_each(|node| guest.route(node));
                }
                self.copies.set_peers(nodes);
            }
            (ToNode::Keys { all, gone, lines }, Some(own)) => {
                let told = own.trust.on_told(all, &PeersChange { gone, lines });
                told.map_err(|why| format!("it sent keys that cannot be read: {why}"))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn admit(&mut self, job: JobUuid, orders: Vec<ToStarter>) -> Option<Vec<ToStarter>> {
        self.await_checkpoints(job, orders)
    }

    fn drop_orders(&mut self) {
        self.waiting.clear();
    }

    fn on_ended(&mut self, job: JobUuid, report: &FromStarter) {
        self.note_ended(job, report);
    }

    fn await_copies(&mut self, job: JobUuid, part: Fence) {
        if let Some(part) = self.copies.on_set_part(job, part) {
            self.workers.start(move || Answer::SetCopied { job, part });
        }
    }

    fn on_close(&mut self, job: JobUuid, remove: bool) {
        self.waiting.drop_job(job);
        self.copies.on_closed(job, remove);
    }

    fn on_gone(&mut self, job: JobUuid) {
        self.forget_reader(job);
        self.run_epilog(job);
    }

    fn is_in_epilog(&self, job: JobUuid) -> bool {
        self.hooks.is_in_epilog(job)
    }

    fn awaits_health_check(&self) -> bool {
        self.hooks.awaits_first_check()
    }

    fn is_attached(&self, job: JobUuid) -> bool {
        self.streams.has(job)
    }

    fn want_input(&mut self, job: JobUuid, want: FromStarter) {
        self.streams.want(job, want);
    }
}
