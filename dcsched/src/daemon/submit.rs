//! Job submission. Small jobs are validated in the event loop, large ones in the background. All wait while the disk is
//! behind.

use super::aside::Done;
use super::authority::{Party, Verb};
use super::links::{LinkId, Parked};
use super::submission::{Checked, Sent};
use super::{Asked, Daemon, Failed, clock, submission};
use dc_model::JobUuid;
use dc_model::cluster::{FromClient, Wants};
use dc_model::job::JobRecord;
use dcsched_core::cluster::{Event, JobId};
use tracing::debug;

/// The connection id used when the scheduler itself submits a job for a user.
pub(super) const OWN_LINK: LinkId = 0;

impl Daemon {
    pub(super) fn on_submit(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        key: [u8; 16],
        mut wants: Box<Wants>,
        record: Vec<u8>,
    ) -> Result<(), Failed> {
        if !self.may(link, party, request, Verb::Submit, None) {
            return Ok(());
        }
        let Some(uid) = party.uid() else { return Ok(()) };
        if self.journal.is_old_copy {
            self.refuse(link, request, super::position::OLD_COPY);
            return Ok(());
        }
        if let Some(why) = self.log_is_full() {
            self.refuse(link, request, &why);
            return Ok(());
        }
        if self.journal.is_full() && !self.journal.has_room() {
            self.refuse(
                link,
                request,
                "the scheduler's disk is full: no new jobs are taken until there is space",
            );
            return Ok(());
        }
        if !self.journal.has_room_for(uid, self.queues.has_one_user()) {
            self.park(link, FromClient::Submit { request, key, wants, record });
            return Ok(());
        }
        (wants.waits.is_requeued, wants.waits.awaits_resume) = (false, false);
        if let Some(begin_ns) = &mut wants.waits.begin_ns {
            *begin_ns = clock::of_begin(*begin_ns);
        }
        let (limits, sent) = (self.limits(uid, &wants), Sent { uid, key, wants, record });
        let is_known = |uuid: JobUuid| self.core.job_by_uuid(uuid).is_some();
        let Some(record) = submission::read_at_once(&sent.record) else {
            if let Some(it) = self.links.get_mut(link) {
                it.parked = Some(Parked::Checked);
                let is_known = submission::uuid_of(&sent.record).is_some_and(is_known);
                self.aside.check(link, request, limits, sent, is_known);
            }
            return Ok(());
        };
        match submission::check(limits, sent, record, is_known) {
            Ok(checked) => self.submit(link, request, checked),
            Err(why) => {
                self.refuse(link, request, &why);
                Ok(())
            }
        }
    }

    /// Submits a stored job under a new UUID, with the checks and limits of its user's own submissions. Returns the job
    /// id, or the reason for refusal.
    pub(super) fn submit_for(
        &mut self,
        uid: u32,
        key: [[u8; 8]; 2],
        wants: Wants,
        record: &[u8],
    ) -> Result<Result<JobId, String>, Failed> {
        let key = std::array::from_fn(|at| key.as_flattened()[at]);
        if let Some(job) = self.core.job_by_key(uid, key) {
            return Ok(Ok(job));
        }
        let mut uuid = JobUuid([0; 16]);
        getrandom::fill(&mut uuid.0).map_err(|error| Failed::System(format!("getrandom: {error}")))?;
        let decoded = dc_spool::job::decode(record).map(|record| JobRecord { uuid, ..record });
        let record = decoded.as_ref().map(dc_spool::job::encode).unwrap_or_default();
        let sent = Sent { uid, key, wants: Box::new(wants), record };
        match submission::check(self.limits(uid, &sent.wants), sent, decoded, |_| false) {
            Ok(checked) => self.submit(OWN_LINK, 0, checked)?,
            Err(why) => return Ok(Err(why)),
        }
        Ok(self.core.job_by_key(uid, key).ok_or(self.own_refusal.take().unwrap_or_default()))
    }

    pub(super) fn limits(&self, uid: u32, wants: &Wants) -> submission::Limits {
        let default_ns = self.core.default_time_ns(uid, wants);
        submission::Limits {
            bytes_max: self.settings.submit_bytes_max,
            task_time_s: default_ns.map(|ns| (ns / 1_000_000_000) as u32),
            subtasks_left: self.settings.subtasks_max.saturating_sub(self.known.subtasks),
            user_subtasks_max: self.settings.rules.policy.user.subtasks,
        }
    }

    /// Submits the large jobs whose background validation has finished.
    pub(super) fn on_checked(&mut self) -> Result<(), Failed> {
        for Done { link, request, checked } in self.aside.take_done() {
            // A client that has disconnected got no reply, and will submit again.
            let Some(it) = self.links.get_mut(link) else { continue };
            it.parked = None;
            self.again.insert(link);
            let checked = checked.and_then(|checked| {
                let is_known = self.core.job_by_uuid(checked.submission.uuid).is_some();
                let subtasks = u64::from(checked.described.record.subtasks.len());
                if !is_known {
                    submission::check_count(
                        subtasks,
                        self.limits(checked.submission.uid, &checked.submission.wants),
                    )?;
                }
                Ok(checked)
            });
            match checked {
                Ok(checked) => self.submit(link, request, *checked)?,
                Err(why) => self.refuse(link, request, &why),
            }
        }
        Ok(())
    }

    fn submit(&mut self, link: LinkId, request: u64, checked: Checked) -> Result<(), Failed> {
        let Checked { submission, described } = checked;
        self.last_request += 1;
        let own = self.last_request;
        let grace_warning = self.grace_warning(&described.record.options);
        self.requests.insert(own, Asked { link, request, grace_warning });
        let (uuid, uid) = (submission.uuid, submission.uid);
        let was_known = self.core.job_by_uuid(uuid);
        if was_known.is_some() {
            self.tell_peers_at_once();
        }
        self.step(Event::Submit { request: own, job: Box::new(submission) })?;
        // A job that is resumed has its UUID under a new number.
        if let Some(job) = self.core.job_by_uuid(uuid).filter(|job| Some(*job) != was_known) {
            debug!(job, %uuid, uid, subtasks = described.record.subtasks.len(), "submitted");
            self.known.on_taken(job, described);
        }
        Ok(())
    }
}
