//! The node dispatcher's event loop, between dcrun's connection and the workers' pipes.

use super::worker_slot::WorkerSlot;
use super::{RANK_STOPPED_REPORT, same_user_peer};
use dc_items::ItemFormat;
use dc_items::node_dispatcher::{
    ItemWorkerOrder, NodeDispatcher, NodeDispatcherActions, NodeDispatcherEvent,
};
use dc_net::LinkConn;
use dc_node_client::blocking::BlockingConnError;
use dc_node_client::duplex::DuplexByteStream;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

const WORKER_OUTPUT_READ_BYTES: usize = 64 << 10;

struct NodeDispatcherLoop {
    dispatcher: NodeDispatcher,
    out: NodeDispatcherActions,
    slots: BTreeMap<u32, WorkerSlot>,
    /// Supervisors that have not sent their subtask number yet.
    unidentified: Vec<WorkerSlot>,
    scratch: Vec<u8>,
    started_at: Instant,
    now_ns: u64,
}

/// Dispatches items until dcrun's connection ends.
pub(crate) fn run_node_dispatcher(
    conn: LinkConn,
    listener: &UnixListener,
    is_framed: bool,
    deaths_max: u32,
) -> Result<(), BlockingConnError> {
    let _ = nix::sys::prctl::set_name(c"dc-dealer");
    // Slurm may signal all processes of a job; the last answers must still get out.
    let _ = SigSet::all().thread_block();
    // Each worker takes four descriptors.
    let _ = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    let mut dcrun_link = DuplexByteStream::new(conn, false, false);
    let mut table = NodeDispatcherLoop {
        dispatcher: NodeDispatcher::new(ItemFormat::from_framed(is_framed), deaths_max),
        out: NodeDispatcherActions::default(),
        slots: BTreeMap::new(),
        unidentified: Vec::new(),
        scratch: vec![0; WORKER_OUTPUT_READ_BYTES],
        started_at: Instant::now(),
        now_ns: 0,
    };
    loop {
        table.step(NodeDispatcherEvent::Dispatch);
        table.apply_commands().unwrap_or_else(|errno| table.fail(errno.desc()));
        dcrun_link.send(&mut table.out.to_dispatcher)?;
        let mut ready = table
            .wait([dcrun_link.poll_interest(), PollFd::new(listener.as_fd(), PollFlags::POLLIN)])
            .into_iter();
        let mut next = || ready.next().unwrap_or(false);
        let is_dcrun_ready = next();
        let has_arrival = next();
        for id in table.slots.keys().copied().collect::<Vec<_>>() {
            table.on_slot_ready(id, [next(), next(), next()]);
        }
        for mut slot in std::mem::take(&mut table.unidentified) {
            match [next(), next(), next()] {
                [true, ..] => slot
                    .read_greeting()
                    .into_iter()
                    .zip([slot])
                    .for_each(|(id, slot)| table.register_slot(id, slot)),
                _ => table.unidentified.push(slot),
            }
        }
        if has_arrival {
            table.accept(listener).unwrap_or_else(|error| table.fail(error));
        }
        if is_dcrun_ready {
            dcrun_link.receive(|bytes| table.step(NodeDispatcherEvent::FromDispatcher(bytes)))?;
        }
        table.check_idle_workers();
    }
}

impl NodeDispatcherLoop {
    fn step(&mut self, event: NodeDispatcherEvent<'_>) {
        self.dispatcher.step(self.now_ns, event, &mut self.out);
    }

    fn fail(&mut self, why: impl std::fmt::Display) {
        self.step(NodeDispatcherEvent::Broken(&format!(
            "cannot connect a worker: {why}; each needs four open files (ulimit -Hn)"
        )));
    }

    fn apply_commands(&mut self) -> nix::Result<()> {
        for (id, order) in self.out.orders.drain(..) {
            match (self.slots.get_mut(&id), order) {
                (Some(slot), ItemWorkerOrder::AddExtra(extra)) => {
                    let added = slot.add_supervisor()?;
                    self.slots.insert(extra, added);
                }
                (Some(slot), order) => slot.apply_command(order)?,
                (None, _) => {}
            }
        }
        self.slots.values_mut().for_each(WorkerSlot::write);
        Ok(())
    }

    /// Polls all descriptors of the node dispatcher. Returns the readiness of the two in `own`, followed by three flags
    /// for each worker slot and each new supervisor.
    fn wait(&mut self, own: [PollFd<'_>; 2]) -> Vec<bool> {
        let watches = self
            .slots
            .iter()
            .filter_map(|(id, slot)| self.dispatcher.next_drain_poll(*id, slot.last_checked_ns));
        let wait_ns = watches
            .map(|watch| watch.due_ns.saturating_sub(self.now_ns))
            .fold(self.dispatcher.max_wait_ns(), u64::min);
        let slots = self.slots.values().chain(&self.unidentified).flat_map(WorkerSlot::interest);
        let all: Vec<_> = own.map(Some).into_iter().chain(slots).collect();
        let is_polled: Vec<bool> = all.iter().map(Option::is_some).collect();
        let mut fds: Vec<_> = all.into_iter().flatten().collect();
        // After an error nothing is ready.
        let _ = ppoll(&mut fds, Some(Duration::from_nanos(wait_ns).into()), None);
        self.now_ns = self.started_at.elapsed().as_nanos() as u64;
        let mut ready = fds.iter().map(|fd| fd.any() == Some(true));
        is_polled.into_iter().map(|is_polled| is_polled && ready.next() == Some(true)).collect()
    }

    fn accept(&mut self, listener: &UnixListener) -> std::io::Result<()> {
        loop {
            let socket = match listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                accepted => accepted?.0,
            };
            if let Some(pid) = same_user_peer(&socket) {
                // This process was given the CPUs of the ranks that ran at its start.
                let _ = add_cpu_affinity_of(pid);
                self.unidentified.push(WorkerSlot::new(socket, pid));
            }
        }
    }

    fn register_slot(&mut self, id: u32, slot: WorkerSlot) {
        // Drop the slot of the subtask's previous attempt.
        self.on_worker_ended(id, None);
        self.slots.insert(id, slot);
        self.step(NodeDispatcherEvent::Joined(id));
    }

    fn on_slot_ready(&mut self, id: u32, [has_report, has_output, _]: [bool; 3]) {
        if has_output {
            self.read_worker_output(id);
        }
        if has_report {
            let report = self.slots.get_mut(&id).and_then(WorkerSlot::read_report);
            self.on_worker_ended(id, report);
        }
    }

    /// Reads a worker's output once; returns the number of bytes.
    fn read_worker_output(&mut self, id: u32) -> Option<usize> {
        let bytes = self.slots.get_mut(&id)?.read(&mut self.scratch)?;
        self.dispatcher.step(self.now_ns, NodeDispatcherEvent::Output(id, bytes), &mut self.out);
        Some(bytes.len())
    }

    /// Handles the end of an item worker. Without a report from its supervisor, or if the rank was stopped, the
    /// supervisor is gone too.
    fn on_worker_ended(&mut self, id: u32, report: Option<u32>) {
        // Read only what is in the pipe at this point: a leftover process may keep writing.
        let mut left = match self.slots.get(&id) {
            Some(slot) => slot.readable_bytes(),
            None => 0,
        };
        while left > 0 {
            left = match self.read_worker_output(id) {
                Some(count) => left.saturating_sub(count),
                None => 0,
            };
        }
        if let Some(end) = self.slots.get_mut(&id).and_then(|slot| slot.close_ended_worker(report)) {
            self.step(NodeDispatcherEvent::Ended(id, end));
        }
        if matches!(report, None | Some(RANK_STOPPED_REPORT)) && self.slots.remove(&id).is_some() {
            self.out.orders.retain(|(to, _)| *to != id);
            self.step(NodeDispatcherEvent::Left(id));
        }
    }

    fn check_idle_workers(&mut self) {
        for (id, slot) in &mut self.slots {
            let last_poll_ns = slot.last_checked_ns;
            let watch = self
                .dispatcher
                .next_drain_poll(*id, last_poll_ns)
                .filter(|watch| watch.due_ns <= self.now_ns);
            if let Some(watch) = watch
                && slot.is_drained(watch, self.now_ns)
            {
                self.dispatcher.step(
                    self.now_ns,
                    NodeDispatcherEvent::Drained { worker: *id, last_poll_ns },
                    &mut self.out,
                );
            }
        }
    }
}

/// Adds another process's CPUs to this process's CPU affinity.
fn add_cpu_affinity_of(other: Pid) -> nix::Result<()> {
    let mut own = sched_getaffinity(Pid::from_raw(0))?;
    let peer_end = sched_getaffinity(other)?;
    (0..CpuSet::count()).filter(|cpu| peer_end.is_set(*cpu) == Ok(true)).try_for_each(|cpu| own.set(cpu))?;
    sched_setaffinity(Pid::from_raw(0), &own)
}
