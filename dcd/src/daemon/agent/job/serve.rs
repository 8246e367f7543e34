//! Traffic between dcsched and a job's starter: orders and input to the starter, reports from it.

use super::{
    JobCloseRequest, NodeJob, NodeJobAction, NodeJobState, QUEUED_ORDERS_MAX, STARTER_SEND_QUEUE_BYTES_MAX,
};
use crate::daemon::agent::{StarterChannel, orders};
use dc_model::cluster::node::{FromNode, HeldAttempt};
use dc_model::wire::{EndReport, FromStarter, StarterAttemptPhase, StarterState, ToStarter};
use dc_model::{Attempt, CpuSet, Outcome, SubtaskId};
use dc_starter::client::{NodeJobDir, StarterControlEvent};

impl<C: StarterChannel> NodeJob<C> {
    /// Sends dcsched's orders to the job's starter, or queues them until it is connected. Launches on CPUs outside
    /// `allowed` are refused.
    pub fn on_orders(&mut self, orders: Vec<ToStarter>, allowed: &CpuSet, actions: &mut Vec<NodeJobAction>) {
        for stop in orders::stops_of_unsent_launches(&orders) {
            self.send_order(&stop);
        }
        for order in orders {
            if let Some(launch) = orders::launch_outside_cpus(&order, allowed) {
                let (subtask, attempt) = (launch.subtask, launch.attempt);
                actions.push(NodeJobAction::Log(format!(
                    "attempt {attempt} of subtask {subtask} is not launched: CPUs {} are not all this node's ({allowed})",
                    launch.cpus
                )));
                for refusal in orders::refusal_reports(&order) {
                    self.send_report(0, &refusal, actions);
                }
                continue;
            }
            self.progress_tracker.add_launches_of(&order);
            self.known.on_order(&order);
            match &mut self.state {
                NodeJobState::Opening(pending)
                | NodeJobState::Connecting { pending, .. }
                | NodeJobState::AwaitingState { pending, .. } => {
                    if pending.orders.len() < QUEUED_ORDERS_MAX {
                        pending.orders.push(order);
                    }
                }
                NodeJobState::Serving { .. } => self.send_order(&order),
                NodeJobState::Cleaning | NodeJobState::CleanupFailed { .. } | NodeJobState::Gone => {}
            }
        }
        if let NodeJobState::Opening(pending) = &mut self.state {
            for end in orders::withdraw_stopped_launches(&mut pending.orders) {
                self.send_report(0, &end, actions);
            }
        }
        if let NodeJobState::Serving { control } = &self.state
            && control.waiting_bytes() > STARTER_SEND_QUEUE_BYTES_MAX
        {
            actions.push(NodeJobAction::Log(
                "its starter does not accept messages: killing it and its ranks".to_owned(),
            ));
            self.clean_up(true, actions);
        }
    }

    fn send_order(&mut self, order: &ToStarter) {
        if let NodeJobState::Serving { control } = &mut self.state {
            control.send(order);
        }
    }

    /// Forwards standard input from the attached client command to the starter. Input that the rank has not requested
    /// is dropped.
    pub fn on_input(&mut self, input: &ToStarter) {
        let ToStarter::Input { subtask, attempt, at, .. } = input else { return };
        let NodeJobState::Serving { control } = &mut self.state else { return };
        let key = (*subtask, *attempt);
        let is_requested = matches!(self.input_requests.get(&key), Some(FromStarter::WantInput { at: wanted, .. }) if wanted == at);
        if is_requested {
            self.input_requests.remove(&key);
            control.send(input);
        }
    }

    /// The ranks' unanswered requests for standard input, to be repeated to a client command that has just attached.
    pub fn open_input_requests(&self) -> impl Iterator<Item = &FromStarter> {
        self.input_requests.values()
    }

    /// Tells the starter that dcsched has received its reports up to `seq`.
    pub fn on_acknowledged(&mut self, starter: u64, seq: u64) {
        if starter == self.starter_number
            && let NodeJobState::Serving { control } = &mut self.state
        {
            control.send(&ToStarter::Ack { seq });
            self.known.on_acknowledged(seq);
        }
    }

    /// Tells the starter the new end of the node's lease.
    pub fn on_lease(&mut self, until_boottime_ns: u64) {
        if let NodeJobState::AwaitingState { control, .. } | NodeJobState::Serving { control } =
            &mut self.state
        {
            control.send(&ToStarter::Lease { until_boottime_ns });
        }
    }

    pub fn on_lease_terms(&mut self, terms: dc_model::lease::LeaseTerms) {
        self.terms = Some(terms);
        if let NodeJobState::Serving { control } = &mut self.state {
            control.send(&ToStarter::LeaseTerms(terms));
        }
    }

    /// Returns the attempts that dcd has to kill, because their starter does not read the order to stop them.
    pub fn on_heartbeat(&mut self, number: u64, now_ns: u64) -> Vec<(SubtaskId, Attempt)> {
        if !self.is_unreported {
            self.reconciled_by.get_or_insert(number);
        }
        let NodeJobState::Serving { control } = &self.state else { return Vec::new() };
        let mut unheard = self.known.unheard_single_stops(|| control.has_unread(), now_ns);
        unheard.retain(|attempt| self.running.contains(attempt));
        unheard
    }

    /// Handles dcsched's answer to a heartbeat: lets the starter resume if the heartbeat was sent after the job's state
    /// was reported.
    pub fn on_heartbeat_answered(&mut self, number: u64) {
        if self.reconciled_by.is_some_and(|first| first <= number)
            && let NodeJobState::Serving { control } = &mut self.state
        {
            control.send(&ToStarter::Resume);
        }
    }

    /// Handles the messages that have come from the starter.
    pub fn on_received(
        &mut self,
        is_alive: impl FnOnce(&NodeJobDir) -> bool,
        now_ns: u64,
        actions: &mut Vec<NodeJobAction>,
    ) {
        while let Some(control) = self.starter_channel_mut() {
            match control.next_event() {
                Ok(Some(StarterControlEvent::State(state))) => self.on_starter_state(&state, now_ns, actions),
                Ok(Some(
                    StarterControlEvent::Report { seq, report }
                    | StarterControlEvent::RepeatedReport { seq, report },
                )) => {
                    self.on_report(seq, report, now_ns, actions);
                }
                Ok(Some(StarterControlEvent::Transient(message))) => {
                    self.on_starter_message(message, actions)
                }
                Ok(None) => return,
                Err(lost) => return self.on_starter_lost(&lost, is_alive, now_ns, actions),
            }
        }
    }

    pub(super) fn on_starter_state(
        &mut self,
        state: &StarterState,
        now_ns: u64,
        actions: &mut Vec<NodeJobAction>,
    ) {
        let NodeJobState::AwaitingState { control, mut pending, .. } =
            std::mem::replace(&mut self.state, NodeJobState::Gone)
        else {
            return;
        };
        (self.state, self.replaced_control) = (NodeJobState::Serving { control }, None);
        if state.job.is_some_and(|job| job != self.uuid) {
            actions.push(NodeJobAction::Log("its starter has another job".to_owned()));
            return self.clean_up(true, actions);
        }
        // Only an answer shows that the starter lives: the socket of a dying one still accepts connections.
        if std::mem::take(&mut self.needs_resync) {
            actions.push(NodeJobAction::ReconnectScheduler);
        }
        self.input_requests.clear();
        self.progress_tracker.clear();
        for known in state.attempts.iter().filter(|known| known.phase != StarterAttemptPhase::Ended) {
            self.progress_tracker.add(known.subtask, known.attempt, known.rank);
        }
        pending.orders.iter().for_each(|order| self.progress_tracker.add_launches_of(order));
        self.running = state
            .attempts
            .iter()
            .filter(|known| known.phase != StarterAttemptPhase::Ended)
            .map(|known| (known.subtask, known.attempt))
            .collect();
        let NodeJobState::Serving { control } = &mut self.state else { return };
        match (state.job, pending.hello.take()) {
            (None, Some(hello)) => control.send(&ToStarter::Hello(hello)),
            (Some(_), _) => {}
            // A dcd that was then killed started this starter without a job. dcsched will repeat the orders it needs.
            (None, None) => {
                self.closing.get_or_insert(JobCloseRequest::SILENT).is_forced = true;
                return actions.push(NodeJobAction::CloseUnusedStarter);
            }
        }
        self.terms.iter().for_each(|terms| control.send(&ToStarter::LeaseTerms(*terms)));
        let held = state.attempts.iter().map(|known| HeldAttempt {
            subtask: known.subtask,
            attempt: known.attempt,
            rank: known.rank,
            cpus: known.cpus.clone(),
            devices: known.devices.clone(),
            ended: known.phase == StarterAttemptPhase::Ended,
            from: known.from,
        });
        self.known.replace(held.clone());
        if self.is_unreported {
            self.report_attempts(held.collect(), actions);
        }
        for stop in orders::stops_of_unsent_launches(&pending.orders) {
            self.send_order(&stop);
        }
        for order in pending.orders.drain(..) {
            self.known.on_order(&order);
            self.send_order(&order);
        }
        let NodeJobState::Serving { control } = &mut self.state else { return };
        if self.closing.is_some() {
            control.send(&ToStarter::Bye);
            self.update_idle_since(now_ns);
        }
    }

    pub(super) fn on_report(
        &mut self,
        seq: u64,
        report: FromStarter,
        now_ns: u64,
        actions: &mut Vec<NodeJobAction>,
    ) {
        self.known.on_report(seq, &report);
        let is_new = seq > self.counted_seq;
        self.counted_seq = self.counted_seq.max(seq);
        match &report {
            FromStarter::Started { subtask, attempt, .. } if is_new => {
                self.running.insert((*subtask, *attempt));
            }
            FromStarter::Ended(EndReport { subtask, attempt, outcome, result, .. }) => {
                self.running.remove(&(*subtask, *attempt));
                self.input_requests.remove(&(*subtask, *attempt));
                self.progress_tracker.remove(*subtask, *attempt);
                if outcome.is_spool_failure() {
                    actions.push(NodeJobAction::CheckDisks);
                }
                if is_new && *outcome == Outcome::Exited(0) {
                    actions.push(NodeJobAction::CountSuccess);
                }
                if is_new && (result.is_some() || !outcome.is_success()) {
                    actions.push(NodeJobAction::AttemptEnded(Box::new(report.clone())));
                }
                self.update_idle_since(now_ns);
            }
            _ => {}
        }
        self.send_report(seq, &report, actions);
    }

    pub fn send_report(&self, seq: u64, report: &FromStarter, actions: &mut Vec<NodeJobAction>) {
        let mut frame = Vec::new();
        report.encode(&mut frame);
        actions.push(NodeJobAction::SendToScheduler(FromNode::Report {
            job: self.uuid,
            starter: self.starter_number,
            seq,
            frame,
        }));
    }

    pub(super) fn on_starter_message(&mut self, message: FromStarter, actions: &mut Vec<NodeJobAction>) {
        match &message {
            FromStarter::WantInput { subtask, attempt, .. } => {
                self.input_requests.insert((*subtask, *attempt), message.clone());
                actions.push(NodeJobAction::RequestInput(message));
            }
            // If this message is lost, the cores become free with the report of the attempt's end.
            FromStarter::Vacated { .. } => self.send_report(0, &message, actions),
            // If this message is lost, the attempt is stopped at the end of its grace.
            FromStarter::Saved { .. } => self.send_report(0, &message, actions),
            // If this message is lost, dcsched repeats the signal.
            FromStarter::SignalDelivered { .. } => self.send_report(0, &message, actions),
            // If this message is lost, dcsched launches the job without it.
            FromStarter::OutputClock { .. } => self.send_report(0, &message, actions),
            FromStarter::Fence(part)
                if part.id.group == dc_starter::checkpoint::safe_sets::SAFE_SET_FENCE_GROUP =>
            {
                actions.push(NodeJobAction::SetPart(part.clone()));
            }
            FromStarter::Unkillable { text, since_ms, attempt } => {
                actions.push(NodeJobAction::Unkillable {
                    text: text.clone(),
                    since_ms: *since_ms,
                    attempt: *attempt,
                });
            }
            // If this message is lost, the starter repeats it.
            FromStarter::Fence(_)
            | FromStarter::Paused { .. }
            | FromStarter::Usage(_)
            | FromStarter::Silences(_)
            | FromStarter::Stacks { .. }
            | FromStarter::StoppedBySignal { .. }
            | FromStarter::Work { .. } => self.send_report(0, &message, actions),
            _ => {}
        }
    }
}
