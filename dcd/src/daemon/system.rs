//! Carries out the agent's decisions with this node's sockets, files and worker threads.

use super::agent::{AgentHost, JobOpenRefusal, StarterChannel, StarterCleanup};
use super::closed_starters::ClosedMarker;
use super::logins::LoginEvent;
use super::{NodeSystem, WorkerMessage, clock, facts, job_files, job_setup};
use dc_model::cluster::files::JobFile;
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::wire::{FromStarter, MpiFence, StarterHello, StarterHost, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_net::PeersChange;
use dc_starter::client;
use dc_starter::client::{
    NodeJobDir, StarterConnectError, StarterControlClient, StarterControlEvent, StarterDisconnect,
    StarterLiveness,
};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// A job that has passed this node's checks, and whose directory and starter can now be created.
#[derive(Debug)]
pub struct PreparedNodeJob {
    uid: u32,
    record: Vec<u8>,
    /// The job's own directory for checkpoints and results, if it has one.
    own_spool: Option<PathBuf>,
    /// Files that the job needs on this node.
    files: Vec<JobFile>,
    start_options: dc_exec::StartOptions,
    needs_durable_dir: bool,
}

impl StarterChannel for StarterControlClient {
    fn send(&mut self, message: &ToStarter) {
        StarterControlClient::send(self, message);
    }

    fn waiting_bytes(&self) -> usize {
        StarterControlClient::unsent_bytes(self)
    }

    fn has_unread(&self) -> bool {
        dc_host::process::syscalls::has_unread_output(&self.as_fd())
    }

    fn next_event(&mut self) -> Result<Option<StarterControlEvent>, StarterDisconnect> {
        StarterControlClient::next_event(self)
    }
}

impl NodeSystem {
    fn starter_host(&self) -> StarterHost {
        let runtime = self.settings.container_runtime.clone().unwrap_or_default();
        let container_runtime = runtime.into_os_string().into_encoded_bytes();
        StarterHost {
            enforced: self.facts.enforced,
            container_runtime,
            ..self.hardware.inventory.host.clone()
        }
    }

    pub(super) fn notify_logins(&self, event: LoginEvent) {
        if let Some(logins) = &self.logins {
            logins.push(event);
        }
    }

    /// Wraps a socket as a control connection to a starter, on which the starter repeats every report that dcsched has
    /// not acknowledged.
    pub(super) fn starter_control_client(
        &self,
        socket: std::os::fd::OwnedFd,
        job_dir: Option<&NodeJobDir>,
    ) -> StarterControlClient {
        let gpus = job_dir.and_then(|job_dir| job_dir.gpu_access_controller(self.starter_host()));
        StarterControlClient::from_socket(socket, None).with_gpu_access(gpus)
    }
}

impl AgentHost for NodeSystem {
    type StarterChannel = StarterControlClient;
    type Opening = PreparedNodeJob;

    fn send(&mut self, message: &FromNode, now: u64) -> Result<(), String> {
        self.uplink.send(message, now)
    }

    fn disconnect(&mut self, why: &str, sends_reason: bool, now: u64) {
        if sends_reason {
            self.uplink.send_close_reason(why, now);
        }
        self.uplink.close(now);
    }

    fn epoch_seen(&self) -> u32 {
        self.state.epoch_seen()
    }

    fn accept_scheduler(&mut self, epoch: u32, lease_ns: u64) -> Result<(), String> {
        self.state.record_epoch(epoch).map_err(|error| error.to_string())?;
        self.uplink.on_success();
        self.uplink.set_lease_ns(lease_ns);
        Ok(())
    }

    fn prepare_job(
        &mut self,
        uid: u32,
        record: Vec<u8>,
        hello: &mut StarterHello,
    ) -> Result<PreparedNodeJob, JobOpenRefusal> {
        let (uuid, own) = (hello.job, nix::unistd::geteuid().as_raw());
        let runs_any_user =
            self.exec.is_some() || self.ephemeral_host.as_ref().is_some_and(|guest| guest.runs_any_user);
        if uid != own && !runs_any_user {
            let why = format!(
                "the job belongs to user {uid}, and this node's dcd runs everything as user {own}: for \
                 jobs of other users it needs node.exec"
            );
            return Err(JobOpenRefusal { why, is_lasting: true });
        }
        self.notify_logins(LoginEvent::JobsChanged);
        self.ephemeral_host.iter().for_each(|guest| guest.localize_env(&mut hello.env));
        hello.env.extend(self.vouch_variable.clone().map(String::into_bytes));
        if hello.options.resumed_job.is_some() {
            self.deferred_launches.resumed.insert(uuid);
        }
        let asked = std::mem::replace(&mut hello.host, self.starter_host());
        hello.host.is_script = asked.is_script;
        hello.host.linger_ms = asked.linger_ms;
        hello.host.throttled_tasks = asked.throttled_tasks;
        hello.host.reports_usage = asked.reports_usage;
        hello.host.silence_look_ms = asked.silence_look_ms;
        if hello.host.enforced.memory {
            hello.host.step_bytes = asked.step_bytes;
            hello.host.script_memory = asked.script_memory;
        }
        hello.host.enforced.memory |= asked.enforced.memory;
        let own_spool = (!hello.spool.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(&hello.spool)));
        if own_spool.is_none() {
            let dir = self.state.job_dir(uuid);
            let spool = self.shared_dir().map_or(dir, |shared| shared.join(uuid.to_string()));
            hello.spool = spool.as_os_str().as_bytes().to_vec();
        }
        let files = job_files::localize_broadcast_paths(hello, &self.state.job_dir(uuid));
        let mut start_options =
            dc_exec::StartOptions { outer_job: asked.outer_job.map(|job| job.0), ..Default::default() };
        if let Some(memory) = hello.host.script_memory {
            let group = dc_host::cgroup::script::ScriptCgroup::new(memory, &self.state.job_dir(uuid));
            start_options.script_limit = format!("{}/{}", group.name, group.mem_bytes);
        }
        if let Some(limits) = &mut hello.limits {
            self.settings.adapt_limits(limits);
            start_options.group = limits.group();
        }
        if let Some(place) = &hello.placement {
            crate::data::job_labels::remember(uuid, place.job);
        }
        let needs_durable_dir = job_setup::needs_durable_dir(hello);
        Ok(PreparedNodeJob { uid, record, own_spool, files, start_options, needs_durable_dir })
    }

    fn open(&mut self, uuid: JobUuid, open: PreparedNodeJob, number: u64) -> NodeJobDir {
        // A node that gets jobs is not going down after all.
        self.copies.store().set_leaving(false);
        if self.streams.is_attached(uuid) {
            self.create_reader_marker(uuid);
        }
        ClosedMarker::of_job(&self.state.starter_numbers_dir(), uuid).clear();
        let exe = self.starter.clone();
        let by = self.exec.as_ref().map(|exec| (exec, open.uid));
        let job_dir = NodeJobDir::new(uuid, self.state.job_dir(uuid), by);
        let opening = job_setup::JobOpenParams {
            job_dir: job_dir.clone(),
            numbers_dir: self.state.starter_numbers_dir(),
            record: open.record,
            number,
            exe,
            binds: !self.settings.synthetic,
            shared: self.shared_dir().filter(|_| open.own_spool.is_none()),
            own_spool: open.own_spool,
            start_options: open.start_options,
            needs_durable_dir: open.needs_durable_dir,
        };
        // A job's own directory is shared by all nodes, and needs no copies.
        let copies = opening.own_spool.is_none().then(|| self.copies.clone());
        copies.iter().for_each(|copies| copies.on_job_opening(&job_dir));
        let files = self.broadcast_files(open.files, open.uid);
        self.workers.start(move || {
            let on_record = |record: &_| copies.iter().for_each(|copies| copies.on_job_record(record));
            let opened = job_setup::open_job(&opening, &files, on_record);
            if let (Ok(_), Some(copies)) = (&opened, &copies) {
                copies.on_starter_running(&opening.job_dir);
            }
            WorkerMessage::Opened { job: uuid, opened }
        });
        job_dir
    }

    fn job_dir(&self, job: JobUuid) -> Option<NodeJobDir> {
        NodeJobDir::from_existing(job, self.state.job_dir(job), self.exec.as_ref()).ok()
    }

    fn connect_starter(
        &mut self,
        job_dir: NodeJobDir,
    ) -> Option<Result<StarterControlClient, StarterConnectError>> {
        if !job_dir.belongs_to_other_user() {
            return Some(job_dir.connect().map(|socket| self.starter_control_client(socket, Some(&job_dir))));
        }
        self.workers.start(move || WorkerMessage::StarterConnected {
            job: job_dir.job(),
            reached: job_dir.connect(),
        });
        None
    }

    fn is_starter_alive(&self, job_dir: &NodeJobDir) -> bool {
        client::starter_liveness(job_dir.dir()).is_ok_and(|life| life == StarterLiveness::Alive)
    }

    fn clean_up(&mut self, cleanup: StarterCleanup) {
        let (numbers_dir, shared) = (self.state.starter_numbers_dir(), self.shared_dir());
        self.workers.start(move || {
            let (job, did_remove) = (cleanup.job_dir.job(), cleanup.remove);
            let cleaned = job_setup::clean_up_after_starter(&cleanup, &numbers_dir);
            if let (Some(shared), true, true) = (shared, did_remove, cleaned.is_ok()) {
                job_setup::remove_shared_job_dir(&shared, job);
            }
            let ends = if did_remove { Vec::new() } else { client::saved_ends::load(&cleanup.job_dir) };
            WorkerMessage::CleanedUp { job, did_remove, cleaned, ends }
        });
    }

    fn kill_attempt(&mut self, job_dir: NodeJobDir, subtask: SubtaskId, attempt: Attempt) {
        self.workers.start(move || {
            let killed = job_dir.kill_attempt(subtask, attempt);
            WorkerMessage::AttemptKilled { job: job_dir.job(), attempt: (subtask, attempt), killed }
        });
    }

    fn is_congested(&mut self) -> bool {
        self.uplink.is_congested()
    }

    fn load_and_free_memory(&self) -> (u32, u64) {
        (facts::load_average_hundredths(), facts::memory_free_bytes())
    }

    fn spool_percent(&self) -> u8 {
        self.spool_percent.latest().unwrap_or(0)
    }

    fn unix_ms(&self) -> u64 {
        std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
    }

    fn store_announcement(&mut self, message: ToNode) -> Result<(), String> {
        match (message, &self.identities) {
            (ToNode::Position(position), _) => self.state.record_journal_position(position),
            (ToNode::Occupancy(order), _) => self.on_occupancy_order(order, clock::boottime_ns()),
            (ToNode::Reboot, _) => self.reboot_host(),
            (ToNode::RepeatedReboot, _) => self.continue_reboot(),
            (ToNode::FetchCheckpoints { job }, _) => drop(self.deferred_launches.resumed.insert(job)),
            (ToNode::Jobs(list), _) if list.number == dc_model::cluster::node_jobs::BOOKINGS_QUESTION => {
                if let Some(guard) = &self.memory_guard {
                    guard.on_listed(&list);
                }
            }
            (ToNode::Jobs(list), _) => {
                self.notify_logins(LoginEvent::Listed(list, Box::new(self.starter_host())))
            }
            (ToNode::Peers { mut nodes }, _) => {
                if let Some(guest) = &mut self.ephemeral_host {
                    nodes.iter_mut().for_each(|node| guest.rewrite_loopback_address(node));
                }
                self.copies.set_peers(nodes);
            }
            (ToNode::Keys { all, revoked: gone, lines }, Some(own)) => {
                let applied = own.trust.apply_announced(all, &PeersChange { removed: gone, lines });
                applied.map_err(|why| format!("it sent keys that cannot be read: {why}"))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn admit_orders(&mut self, job: JobUuid, orders: Vec<ToStarter>) -> Option<Vec<ToStarter>> {
        self.await_checkpoints(job, orders)
    }

    fn drop_held_orders(&mut self) {
        self.deferred_launches.clear();
    }

    fn on_attempt_ended(&mut self, job: JobUuid, report: &FromStarter) {
        self.record_attempt_end(job, report);
    }

    fn await_copies(&mut self, job: JobUuid, part: MpiFence) {
        if let Some(part) = self.copies.on_safe_set_fence_part(job, part) {
            self.workers.start(move || WorkerMessage::SetCopied { job, part });
        }
    }

    fn on_close(&mut self, job: JobUuid, remove: bool) {
        self.deferred_launches.drop_job(job);
        let marker = ClosedMarker::of_job(&self.state.starter_numbers_dir(), job);
        if remove {
            marker.clear();
        } else if self.state.job_dir(job).exists() {
            marker.set();
        }
        self.copies.on_closed(job, remove);
        self.notify_logins(LoginEvent::JobsChanged);
    }

    fn on_job_gone(&mut self, job: JobUuid) {
        self.remove_reader_marker(job);
        self.checks.unkillable.on_job_gone(job);
    }

    fn on_welcome(&mut self, now: u64) -> Option<FromNode> {
        self.checks.on_welcome(now);
        self.list_occupancies()
    }

    fn on_unkillable(&mut self, job: JobUuid, text: String, since_ns: u64, now: u64) -> bool {
        self.checks.unkillable.on_reported(job, text, now.saturating_sub(since_ns), now);
        since_ns >= self.settings.stall_timeout_ns()
    }

    fn check_disks(&mut self, now: u64) -> Option<FromNode> {
        self.checks.check_disks(now)
    }

    fn awaits_health_check(&self) -> bool {
        self.awaits_first_checks()
    }

    fn is_attached(&self, job: JobUuid) -> bool {
        self.streams.is_attached(job)
    }

    fn request_input(&mut self, job: JobUuid, request: FromStarter) {
        self.streams.forward_input_request(job, request);
    }
}
