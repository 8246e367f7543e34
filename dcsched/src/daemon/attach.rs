//! Attaches clients to jobs as subscribers, and handles the results of their merges.

use super::authority::{self, Party, Verb};
use super::follower::Follower;
use super::followers::CatchUp;
use super::links::LinkId;
use super::{Daemon, Failed};
use dc_model::JobUuid;
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{NodeRow, ToClient, Waits, Wants};
use dc_model::job::JobRecord;
use dc_model::wire::FromStarter;
use dcsched_core::cluster::{Event, JobId};
use tracing::info;

/// Encodes a job's failure for its subscribers, as a starter's frame.
pub(super) fn failed(id: JobId, reason: &str) -> Vec<u8> {
    let mut frame = Vec::new();
    FromStarter::Refused { text: format!("job {id} has failed: {reason}") }.encode(&mut frame);
    frame
}

impl Daemon {
    pub(super) fn on_attach(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        (which, after): (WhichJob, u64),
        is_passive: bool,
    ) -> Result<(), Failed> {
        let Some(id) = self.which(link, request, which) else { return Ok(()) };
        if !self.may(link, party, request, Verb::Attach, Some(id)) {
            return Ok(());
        }
        let Some(view) = self.core.job(id) else { return Ok(()) };
        let may_merge = !is_passive && authority::may(self.own_uid, party, Verb::Merge, Some(view.uid()));
        let (uuid, seq, status) = (view.uuid(), view.seq(), view.status());
        if after > seq {
            let text =
                format!("job {id} has {seq} decisions, and the attached client says that it has {after}");
            self.refuse(link, request, &text);
            return Ok(());
        }
        let before = self.followers.count(id);
        let mut follower = Follower::new(uuid, may_merge, after);
        follower.is_passive = is_passive;
        follower.ready_at = self.journal.mark();
        let how = self.followers.attach(link, id, follower, seq, after);
        let sent = self.send_attached(link, id, request, after, how == CatchUp::State);
        if !sent {
            self.followers.forget(link, id);
            let text = format!(
                "job {id} has too many subtasks for its state to be sent: dcqueue --subtasks shows them"
            );
            self.refuse(link, request, &text);
            return Ok(());
        }
        let nodes: Vec<NodeRow> = self.node_rows();
        if !nodes.is_empty() {
            self.answer_durably(link, &ToClient::Nodes { request: 0, nodes });
        }
        if let Some(status) = status {
            let reason = self.reason_of_end(id);
            if !reason.is_empty() {
                let frame = failed(id, &reason);
                self.answer_durably(link, &ToClient::Report { job: uuid, node: 0, frame });
            }
            self.followers.tell_ended(link, id, status);
        }
        let count = self.followers.count(id);
        if count != before {
            self.step(Event::Followers { job: id, count })?;
        }
        self.ask_to_merge(id);
        Ok(())
    }

    /// Sends a subscriber the job record and the state to start or restart from. Returns false if they do not fit in a
    /// message.
    pub(super) fn send_attached(
        &mut self,
        link: LinkId,
        id: JobId,
        request: u64,
        after: u64,
        state: bool,
    ) -> bool {
        const BYTES_MAX: usize = (15 << 20) - (1 << 10);
        let Some(view) = self.core.job(id) else { return false };
        let (seq, state) = match (state, view.seq()) {
            (false, _) => (after, Vec::new()),
            (true, 0) => (0, Vec::new()),
            (true, seq) => (seq, view.state().unwrap_or_default()),
        };
        let mut record = if after == 0 && request != 0 { view.record().to_vec() } else { Vec::new() };
        if record.len() + state.len() > BYTES_MAX
            && let Some(described) = self.known.described(&self.core, id)
        {
            // Without the lists of arguments, which only ranks need; a command that merges needs the
            // environment.
            let JobRecord { argv, env, options, .. } = &described.record;
            let (argv, env, options) = (argv.clone(), env.clone(), options.clone());
            record =
                dc_spool::job::encode(&JobRecord { argv, env, options, ..described.record.without_lists() });
        }
        let is_recent = self.version_of(link) >= dc_model::VERSION_6;
        let Some(view) = self.core.job(id) else { return false };
        // Subscribers do not need these fields, and older versions cannot read them.
        let wants = Box::new(Wants {
            holds: None,
            waits: Waits::default(),
            // A resumed job inherits these fields.
            ticket: if is_recent { view.wants().ticket.clone() } else { Default::default() },
            policy: view.wants().policy.clone().filter(|_| is_recent),
            no_kill: false,
            array_task: None,
            ..view.wants().clone()
        });
        if record.len() + state.len() + wants.inputs.len() > BYTES_MAX {
            return false;
        }
        // The state may include decisions that are not on disk yet.
        self.answer_durably(link, &ToClient::Attached { request, id, wants, record, seq, state });
        true
    }

    /// Handles a subscriber's report that a requested merge has ended. `event` builds the outcome for the core.
    pub(super) fn on_merge_over(
        &mut self,
        link: LinkId,
        party: Party,
        job: JobUuid,
        event: impl FnOnce(JobId) -> Event,
    ) -> Result<(), Failed> {
        let Some(id) = self.core.job_by_uuid(job) else { return Ok(()) };
        let owner = self.core.job(id).map(|view| view.uid());
        let may = authority::may(self.own_uid, party, Verb::Merge, owner);
        if may && self.followers.take_merged(link, id) {
            let event = event(id);
            info!(job = id, ?event, "a merge has ended");
            self.step(event)?;
        }
        Ok(())
    }
}
