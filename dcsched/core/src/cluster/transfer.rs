//! Moves a waiting job to another queue, account, QOS or reservation, with the checks of a submission there.

use super::lanes::set_lanes;
use super::limits::Load;
use super::predict::time_limit_ns;
use super::several::edit;
use super::{Action, Cluster, JobId, Submission, Told};
use dc_model::cluster::{Change, PolicyChange, Ticket};
use std::collections::BTreeMap;

impl Cluster {
    /// Whether all these jobs together can get the queue and account of their changes. An error is one line.
    pub fn check_transfers(&mut self, changes: &[(JobId, Change)]) -> Result<(), String> {
        let mut arrived = BTreeMap::new();
        changes.iter().try_for_each(|(id, change)| {
            let Some(named) = &change.ticket else { return Ok(()) };
            let checked = self
                .resubmission(*id, change, named)
                .and_then(|job| self.check_arrival(*id, &job, &mut arrived));
            checked.map_err(|why| format!("job {id}: {why}"))
        })
    }

    /// Completes a change of queue or account for the journal, and takes the job out of its subqueue.
    pub(super) fn transfer(
        &mut self,
        id: JobId,
        change: &mut Change,
        out: &mut Vec<Action>,
    ) -> Result<(), String> {
        let Some(old) = self.durable.jobs.get(&id).map(|kept| &kept.wants) else { return Ok(()) };
        let had_policy = old.policy.is_some();
        let Some(named) = &change.ticket else {
            if change.time_limit_ns.is_some() && old.policy().has_default_time {
                change.ticket = Some(old.ticket.clone());
                change.policy =
                    Some(Box::new(PolicyChange { has_default_time: Some(false), ..Default::default() }));
            }
            return Ok(());
        };
        let wants = self.resubmission(id, change, named)?.wants;
        change.policy =
            (had_policy || wants.policy.is_some()).then(|| Box::new(PolicyChange::to(wants.policy())));
        change.time_limit_ns = Some(time_limit_ns(&wants).unwrap_or(0));
        change.ticket = Some(wants.ticket);
        self.leave_line(id, out);
        Ok(())
    }

    /// The changed job, as its new queue admits it.
    fn resubmission(&mut self, id: JobId, change: &Change, named: &Ticket) -> Result<Submission, String> {
        let kept = self.durable.jobs.get(&id).ok_or("there is no such job")?;
        if let Some(outer) = self.allocation_of(id).filter(|outer| *outer != id) {
            return Err(format!("it has the queue and account of its allocation {outer}"));
        }
        let awake = self.jobs.get(&id).and_then(|live| Some(live.job.as_ref()?.spec().clone()));
        let spec = awake
            .or_else(|| self.spec_of?(&kept.wants, &kept.record.bytes()))
            .ok_or("its record cannot be read")?;
        let (mut wants, old) = (kept.wants.clone(), &kept.wants.ticket);
        change.apply(&mut wants);
        let [queue, account] = [(&named.queue, &old.queue), (&named.account, &old.account)]
            .map(|(new, old)| if new.is_empty() { old } else { new }.clone());
        wants.ticket = Ticket { queue, account, ..old.clone() };
        let before = kept.wants.policy();
        edit(&mut wants, |it| {
            // Only the scheduler sets `has_default_time` and `array_lanes`.
            (it.has_default_time, it.array_lanes) = (false, before.array_lanes);
            let has_list = change.policy.as_ref().is_some_and(|policy| policy.queues.is_some());
            if !named.queue.is_empty() && !has_list {
                it.queues.clear();
            }
        });
        if !self.runs(id) {
            // The new queue has to admit all the lanes that the array may get back.
            set_lanes(&mut wants, spec.options.ranks);
        }
        if before.has_default_time && change.time_limit_ns.is_none() {
            Change { time_limit_ns: Some(0), ..Change::default() }.apply(&mut wants);
        }
        let (record, told) = (kept.record.bytes().into(), Told::Small(Box::new(spec)));
        let mut job = Submission { uuid: kept.uuid, key: kept.key, uid: kept.uid, wants, record, told };
        self.narrow_queues(&mut job, |cluster, job| cluster.readmit(job))?;
        self.readmit(&mut job).map(|()| job)
    }

    fn readmit(&self, job: &mut Submission) -> Result<(), String> {
        let (options, limit_ns) = (&job.told.spec().options, time_limit_ns(&job.wants));
        let queue = self.enter_queue(job.uid, &mut job.wants, options)?;
        if options.array.is_some() && time_limit_ns(&job.wants) != limit_ns {
            return Err(format!(
                "its tasks have no time limit, and queue {} needs one: add time=TIME",
                job.wants.ticket.queue
            ));
        }
        self.stamp(job, queue);
        self.check_fits(job)
    }

    /// Checks the limits that are new to a job. `arrived`: by limit counter, the load of the jobs before it in the same
    /// request.
    fn check_arrival(
        &mut self,
        id: JobId,
        job: &Submission,
        arrived: &mut BTreeMap<usize, Load>,
    ) -> Result<(), String> {
        let load = Load::of(&job.wants, job.record.len());
        let line = self.order.line(job.uid, &job.wants);
        let line = &self.order.lines[line];
        for at in
            line.tallies.iter().filter(|at| self.order.lines_of(id).all(|old| !old.tallies.contains(at)))
        {
            let before = arrived.entry(*at).or_default();
            self.order.check_limits(&[*at], *before, self.load_at_start(job, line.queue))?;
            before.replace(Load::default(), load);
        }
        self.order.budget_met(line).map_or(Ok(()), Err)
    }
}
