//! Moves a waiting job to another queue or account, with the checks of a submission there.

use super::limits::Load;
use super::predict::time_limit_ns;
use super::{Action, Cluster, JobId, Submission, Told};
use dc_model::cluster::{Change, Ticket};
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

    /// Completes a change of queue or account for the journal, and takes the job out of its line.
    pub(super) fn transfer(
        &mut self,
        id: JobId,
        change: &mut Change,
        out: &mut Vec<Action>,
    ) -> Result<(), String> {
        let Some(named) = &change.ticket else { return Ok(()) };
        let wants = self.resubmission(id, change, named)?.wants;
        change.time_limit_ns = Some(time_limit_ns(&wants).unwrap_or(0));
        change.ticket = Some(wants.ticket);
        self.leave_line(id, out);
        Ok(())
    }

    /// The changed job, as its new queue admits it.
    fn resubmission(&self, id: JobId, change: &Change, named: &Ticket) -> Result<Submission, String> {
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
        let limit_ns = time_limit_ns(&wants);
        let queue = self.enter_queue(kept.uid, &mut wants, &spec.options)?;
        if spec.options.array.is_some() && time_limit_ns(&wants) != limit_ns {
            return Err(format!(
                "its tasks have no time limit, and queue {} needs one: add time=TIME",
                wants.ticket.queue
            ));
        }
        let (record, told) = (kept.record.bytes().into(), Told::Small(Box::new(spec)));
        let mut job = Submission { uuid: kept.uuid, key: kept.key, uid: kept.uid, wants, record, told };
        self.stamp(&mut job, queue);
        self.check_fits(&job)?;
        Ok(job)
    }

    /// Checks the limits that are new to a job. `arrived`: by tally, the jobs before it in the same request.
    fn check_arrival(
        &mut self,
        id: JobId,
        job: &Submission,
        arrived: &mut BTreeMap<usize, Load>,
    ) -> Result<(), String> {
        let (ticket, load) = (&job.wants.ticket, Load::of(&job.wants, job.record.len()));
        let line = self.order.line(job.uid, &job.wants);
        let (line, old) = (&self.order.lines[line], self.order.line_of(id));
        for at in line.tallies.iter().filter(|at| old.is_none_or(|old| !old.tallies.contains(at))) {
            let before = arrived.entry(*at).or_default();
            self.order.check_limits(&[*at], *before, Load { cores: ticket.cores_min.into(), ..load })?;
            before.replace(Load::default(), load);
        }
        self.order.budget_met(line).map_or(Ok(()), Err)
    }
}
