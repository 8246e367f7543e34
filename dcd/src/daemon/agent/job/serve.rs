//! Traffic between dcsched and a job's starter: orders and input to the starter, reports from it.

use super::{Closing, Job, ORDERS_MAX, State, WAITING_BYTES_MAX, Want};
use crate::daemon::agent::{Channel, orders};
use dc_model::cluster::node::{FromNode, Held};
use dc_model::wire::{FromStarter, KnownPhase, StarterState, ToStarter};
use dc_model::{CpuSet, Outcome};
use dc_starter::client::{Event, JobDir};

impl<C: Channel> Job<C> {
    /// Handles decoded orders from dcsched.
    pub fn on_orders(&mut self, orders: Vec<ToStarter>, allowed: &CpuSet, wants: &mut Vec<Want>) {
        for order in orders {
            if let Some(launch) = orders::outside(&order, allowed) {
                let (subtask, attempt) = (launch.subtask, launch.attempt);
                wants.push(Want::Log(format!(
                    "attempt {attempt} of subtask {subtask} is not launched: CPUs {} are not all this node's ({allowed})",
                    launch.cpus
                )));
                for refusal in orders::refusals(&order) {
                    self.tell(0, &refusal, wants);
                }
                continue;
            }
            self.seen.add_ordered(&order);
            match &mut self.state {
                State::Opening(pending) | State::Reaching { pending, .. } | State::Asking { pending, .. } => {
                    if pending.orders.len() < ORDERS_MAX {
                        pending.orders.push(order);
                    }
                }
                State::Serving { control } => control.send(&order),
                State::Cleaning | State::CleanupFailed { .. } | State::Gone => {}
            }
        }
        if let State::Serving { control } = &self.state
            && control.waiting_bytes() > WAITING_BYTES_MAX
        {
            wants
                .push(Want::Log("its starter does not accept messages: killing it and its ranks".to_owned()));
            self.clean_up(true, wants);
        }
    }

    /// Forwards input from the attached command. Input that the rank has not requested is dropped.
    pub fn on_input(&mut self, input: &ToStarter) {
        let ToStarter::Input { subtask, attempt, at, .. } = input else { return };
        let State::Serving { control } = &mut self.state else { return };
        let key = (*subtask, *attempt);
        let is_wanted =
            matches!(self.wants.get(&key), Some(FromStarter::WantInput { at: wanted, .. }) if wanted == at);
        if is_wanted {
            self.wants.remove(&key);
            control.send(input);
        }
    }

    /// Input requests that are still open, for a command that has just attached.
    pub fn wanted(&self) -> impl Iterator<Item = &FromStarter> {
        self.wants.values()
    }

    /// dcsched has received this starter's reports up to `seq`.
    pub fn on_acknowledged(&mut self, starter: u64, seq: u64) {
        if starter == self.number
            && let State::Serving { control } = &mut self.state
        {
            control.send(&ToStarter::Ack { seq });
        }
    }

    /// The node's lease was extended.
    pub fn on_lease(&mut self, until_boottime_ns: u64) {
        if let State::Asking { control, .. } | State::Serving { control } = &mut self.state {
            control.send(&ToStarter::Lease { until_boottime_ns });
        }
    }

    pub fn on_terms(&mut self, terms: dc_model::lease::LeaseTerms) {
        self.terms = Some(terms);
        if let State::Serving { control } = &mut self.state {
            control.send(&ToStarter::Terms(terms));
        }
    }

    pub fn on_heartbeat(&mut self, number: u64) {
        if !self.is_untold {
            self.reconciled_by.get_or_insert(number);
        }
    }

    /// Handles dcsched's answer to a heartbeat.
    pub fn on_answered(&mut self, number: u64) {
        if self.reconciled_by.is_some_and(|first| first <= number)
            && let State::Serving { control } = &mut self.state
        {
            control.send(&ToStarter::Resume);
        }
    }

    /// Handles the messages that have come from the starter.
    pub fn on_received(
        &mut self,
        is_alive: impl FnOnce(&JobDir) -> bool,
        now_ns: u64,
        wants: &mut Vec<Want>,
    ) {
        while let Some(control) = self.control_mut() {
            match control.next_event() {
                Ok(Some(Event::State(state))) => self.on_state(&state, now_ns, wants),
                Ok(Some(Event::Report { seq, report } | Event::Again { seq, report })) => {
                    self.on_report(seq, report, now_ns, wants);
                }
                Ok(Some(Event::Said(said))) => self.on_said(said, wants),
                Ok(None) => return,
                Err(lost) => return self.on_lost(&lost, is_alive, now_ns, wants),
            }
        }
    }

    pub(super) fn on_state(&mut self, state: &StarterState, now_ns: u64, wants: &mut Vec<Want>) {
        let State::Asking { control, mut pending, .. } = std::mem::replace(&mut self.state, State::Gone)
        else {
            return;
        };
        (self.state, self.replaced) = (State::Serving { control }, None);
        if state.job.is_some_and(|job| job != self.uuid) {
            wants.push(Want::Log("its starter has another job".to_owned()));
            return self.clean_up(true, wants);
        }
        // Only an answer shows that the starter lives: the socket of a dying one still accepts connections.
        if std::mem::take(&mut self.renews) {
            wants.push(Want::Renew);
        }
        self.wants.clear();
        self.seen.clear();
        for known in state.attempts.iter().filter(|known| known.phase != KnownPhase::Ended) {
            self.seen.add(known.subtask, known.attempt, known.rank);
        }
        pending.orders.iter().for_each(|order| self.seen.add_ordered(order));
        self.running = state
            .attempts
            .iter()
            .filter(|known| known.phase != KnownPhase::Ended)
            .map(|known| (known.subtask, known.attempt))
            .collect();
        let State::Serving { control } = &mut self.state else { return };
        match (state.job, pending.hello.take()) {
            (None, Some(hello)) => control.send(&ToStarter::Hello(hello)),
            (Some(_), _) => {}
            // A dcd that was then killed started this starter without a job. dcsched will repeat the orders it needs.
            (None, None) => {
                control.send(&ToStarter::Close);
                self.closing =
                    Some(Closing { remove: false, idle_since_ns: None, is_forced: true, is_silent: true });
                self.is_untold = false;
                return;
            }
        }
        self.terms.iter().for_each(|terms| control.send(&ToStarter::Terms(*terms)));
        if self.is_untold {
            let held = state.attempts.iter().map(|known| Held {
                subtask: known.subtask,
                attempt: known.attempt,
                rank: known.rank,
                cpus: known.cpus.clone(),
                devices: known.devices.clone(),
                ended: known.phase == KnownPhase::Ended,
                from: known.from,
            });
            let running = FromNode::Running { job: self.uuid, starter: self.number, held: held.collect() };
            wants.push(Want::Tell(running));
        }
        self.is_untold = false;
        for order in pending.orders.drain(..) {
            control.send(&order);
        }
        if self.closing.is_some() {
            control.send(&ToStarter::Bye);
            self.look_idle(now_ns);
        }
    }

    pub(super) fn on_report(&mut self, seq: u64, report: FromStarter, now_ns: u64, wants: &mut Vec<Want>) {
        let is_new = seq > self.counted_seq;
        self.counted_seq = self.counted_seq.max(seq);
        match &report {
            FromStarter::Started { subtask, attempt, .. } if is_new => {
                self.running.insert((*subtask, *attempt));
            }
            FromStarter::Ended { subtask, attempt, outcome, result, .. } => {
                self.running.remove(&(*subtask, *attempt));
                self.wants.remove(&(*subtask, *attempt));
                self.seen.remove(*subtask, *attempt);
                if is_new && *outcome == Outcome::Exited(0) {
                    wants.push(Want::Done);
                }
                if is_new && (result.is_some() || !outcome.success()) {
                    wants.push(Want::Ended(Box::new(report.clone())));
                }
                self.look_idle(now_ns);
            }
            _ => {}
        }
        self.tell(seq, &report, wants);
    }

    pub fn tell(&self, seq: u64, report: &FromStarter, wants: &mut Vec<Want>) {
        let mut frame = Vec::new();
        report.encode(&mut frame);
        wants.push(Want::Tell(FromNode::Report { job: self.uuid, starter: self.number, seq, frame }));
    }

    pub(super) fn on_said(&mut self, said: FromStarter, wants: &mut Vec<Want>) {
        match &said {
            FromStarter::WantInput { subtask, attempt, .. } => {
                self.wants.insert((*subtask, *attempt), said.clone());
                wants.push(Want::Input(said));
            }
            // If this message is lost, the cores become free with the report of the attempt's end.
            FromStarter::Vacated { .. } => self.tell(0, &said, wants),
            // If this message is lost, the attempt is stopped at the end of its grace.
            FromStarter::Saved { .. } => self.tell(0, &said, wants),
            FromStarter::Fence(part) if part.id.group == dc_starter::safe_sets::SAFE_SETS => {
                wants.push(Want::SetPart(part.clone()));
            }
            // If this message is lost, the starter repeats it.
            FromStarter::Fence(_) | FromStarter::Paused { .. } => self.tell(0, &said, wants),
            _ => {}
        }
    }
}
