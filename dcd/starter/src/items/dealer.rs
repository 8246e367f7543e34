//! The node dispatcher's event loop, between dcrun's connection and the workers' pipes.

use super::seat::Seat;
use super::{STOPPED, own_peer};
use dc_items::Format;
use dc_items::dealer::{Actions, Dealer, Event};
use dc_net::Conn;
use dc_node_client::duplex::Duplex;
use dc_node_client::line::LineError;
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

const READ_BYTES: usize = 64 << 10;

struct Table {
    dealer: Dealer,
    out: Actions,
    seats: BTreeMap<u32, Seat>,
    /// Supervisors that have not sent their subtask number yet.
    arrivals: Vec<Seat>,
    scratch: Vec<u8>,
    began: Instant,
    now_ns: u64,
}

/// Dispatches items until dcrun's connection ends.
pub(crate) fn deal(
    conn: Conn,
    listener: &UnixListener,
    is_framed: bool,
    deaths_max: u32,
) -> Result<(), LineError> {
    let _ = nix::sys::prctl::set_name(c"dc-dealer");
    // Slurm may signal all processes of a job; the last answers must still get out.
    let _ = SigSet::all().thread_block();
    // Each worker takes four descriptors.
    let _ = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    let mut hub = Duplex::new(conn, false, false);
    let mut table = Table {
        dealer: Dealer::new(Format::of(is_framed), deaths_max),
        out: Actions::default(),
        seats: BTreeMap::new(),
        arrivals: Vec::new(),
        scratch: vec![0; READ_BYTES],
        began: Instant::now(),
        now_ns: 0,
    };
    loop {
        table.step(Event::Turn);
        table.obey().unwrap_or_else(|errno| table.fail(errno.desc()));
        hub.send(&mut table.out.to_hub)?;
        let mut ready =
            table.wait([hub.interest(), PollFd::new(listener.as_fd(), PollFlags::POLLIN)]).into_iter();
        let mut next = || ready.next().unwrap_or(false);
        let (is_hub_ready, has_arrival) = (next(), next());
        for id in table.seats.keys().copied().collect::<Vec<_>>() {
            table.on_seat(id, [next(), next(), next()]);
        }
        for mut seat in std::mem::take(&mut table.arrivals) {
            match [next(), next(), next()] {
                [true, ..] => seat.hear().into_iter().zip([seat]).for_each(|(id, seat)| table.seat(id, seat)),
                _ => table.arrivals.push(seat),
            }
        }
        if has_arrival {
            table.accept(listener).unwrap_or_else(|error| table.fail(error));
        }
        if is_hub_ready {
            hub.receive(|bytes| table.step(Event::Hub(bytes)))?;
        }
        table.look();
    }
}

impl Table {
    fn step(&mut self, event: Event<'_>) {
        self.dealer.step(self.now_ns, event, &mut self.out);
    }

    fn fail(&mut self, why: impl std::fmt::Display) {
        self.step(Event::Broken(&format!(
            "cannot connect a worker: {why}; each needs four open files (ulimit -Hn)"
        )));
    }

    fn obey(&mut self) -> nix::Result<()> {
        for (id, order) in self.out.orders.drain(..) {
            self.seats.get_mut(&id).map_or(Ok(()), |seat| seat.obey(order))?;
        }
        self.seats.values_mut().for_each(Seat::write);
        Ok(())
    }

    /// Polls, and returns the readiness of `own`, followed by three flags for each slot and each new supervisor.
    fn wait(&mut self, own: [PollFd<'_>; 2]) -> Vec<bool> {
        let watches = self.seats.iter().filter_map(|(id, seat)| self.dealer.watch(*id, seat.looked_ns));
        let wait_ns = watches
            .map(|watch| watch.due_ns.saturating_sub(self.now_ns))
            .fold(self.dealer.patience_ns(), u64::min);
        let seats = self.seats.values().chain(&self.arrivals).flat_map(Seat::interest);
        let all: Vec<_> = own.map(Some).into_iter().chain(seats).collect();
        let is_polled: Vec<bool> = all.iter().map(Option::is_some).collect();
        let mut fds: Vec<_> = all.into_iter().flatten().collect();
        // After an error nothing is ready.
        let _ = ppoll(&mut fds, Some(Duration::from_nanos(wait_ns).into()), None);
        self.now_ns = self.began.elapsed().as_nanos() as u64;
        let mut ready = fds.iter().map(|fd| fd.any() == Some(true));
        is_polled.into_iter().map(|is_polled| is_polled && ready.next() == Some(true)).collect()
    }

    fn accept(&mut self, listener: &UnixListener) -> std::io::Result<()> {
        loop {
            let socket = match listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                accepted => accepted?.0,
            };
            if let Some(pid) = own_peer(&socket) {
                // This process was given the CPUs of the ranks that ran at its start.
                let _ = share_cpus(pid);
                self.arrivals.push(Seat::new(socket, pid));
            }
        }
    }

    fn seat(&mut self, id: u32, seat: Seat) {
        // Drop the slot of the subtask's previous attempt.
        self.end(id, None);
        self.seats.insert(id, seat);
        self.step(Event::Joined(id));
    }

    fn on_seat(&mut self, id: u32, [has_report, has_output, _]: [bool; 3]) {
        if has_output {
            self.read(id);
        }
        if has_report {
            let report = self.seats.get_mut(&id).and_then(Seat::hear);
            self.end(id, report);
        }
    }

    /// Reads a worker's output once; returns the number of bytes.
    fn read(&mut self, id: u32) -> Option<usize> {
        let bytes = self.seats.get_mut(&id)?.read(&mut self.scratch)?;
        self.dealer.step(self.now_ns, Event::Output(id, bytes), &mut self.out);
        Some(bytes.len())
    }

    /// Handles a worker's end. Without a report, or if it was stopped, its supervisor is gone too.
    fn end(&mut self, id: u32, report: Option<u32>) {
        // Read only what is in the pipe at this point: a leftover process may keep writing.
        let mut left = self.seats.get(&id).map_or(0, Seat::readable_bytes);
        while left > 0 {
            left = self.read(id).map_or(0, |count| left.saturating_sub(count));
        }
        if let Some(end) = self.seats.get_mut(&id).and_then(|seat| seat.end(report)) {
            self.step(Event::Ended(id, end));
        }
        if report.is_none_or(|report| report == STOPPED) && self.seats.remove(&id).is_some() {
            self.out.orders.retain(|(to, _)| *to != id);
            self.step(Event::Left(id));
        }
    }

    fn look(&mut self) {
        for (id, seat) in &mut self.seats {
            let looked_ns = seat.looked_ns;
            let watch = self.dealer.watch(*id, looked_ns).filter(|watch| watch.due_ns <= self.now_ns);
            if watch.is_some_and(|watch| seat.is_drained(watch, self.now_ns)) {
                self.dealer.step(self.now_ns, Event::Drained { worker: *id, looked_ns }, &mut self.out);
            }
        }
    }
}

/// Lets this process run on another one's CPUs too.
fn share_cpus(other: Pid) -> nix::Result<()> {
    let (mut own, theirs) = (sched_getaffinity(Pid::from_raw(0))?, sched_getaffinity(other)?);
    (0..CpuSet::count()).filter(|cpu| theirs.is_set(*cpu) == Ok(true)).try_for_each(|cpu| own.set(cpu))?;
    sched_setaffinity(Pid::from_raw(0), &own)
}
