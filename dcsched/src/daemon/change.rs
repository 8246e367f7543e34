//! Jobs are held, released, changed while they wait, and put back into the queue. A request applies to all
//! jobs that it names, or to none.

use super::authority::{self, Party, Verb};
use super::links::LinkId;
use super::{Daemon, Failed, clock};
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{Change, Hold, ToClient};
use dcsched_core::cluster::{Event, JobId};
use tracing::info;

impl Daemon {
    pub(super) fn on_change(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        jobs: &[JobId],
        mut change: Box<Change>,
    ) -> Result<(), Failed> {
        let is_operator = authority::may(self.own_uid, party, Verb::Drain, None);
        let others = if jobs.len() > 1 { "; nothing was changed" } else { "" };
        if let Some(begin_ns) = &mut change.begin_ns {
            *begin_ns = if *begin_ns > 0 { clock::of_day(*begin_ns) } else { 0 };
        }
        for id in jobs {
            if self.which(link, request, WhichJob::Id(*id)).is_none()
                || !self.may(link, party, request, Verb::Change, Some(*id))
            {
                return Ok(());
            }
            let held = self.core.job(*id).map(|view| view.wants().waits.held);
            let checked = match held {
                Some(Hold::ByOperator) if change.held.is_some() && !is_operator => {
                    Err(format!("job {id} is held by an operator"))
                }
                _ => self.core.check_change(*id, &change),
            };
            if let Err(why) = checked {
                self.refuse(link, request, &format!("{why}{others}"));
                return Ok(());
            }
        }
        if let Err(why) = self.core.check_transfers(jobs, &change) {
            self.refuse(link, request, &format!("{why}{others}"));
            return Ok(());
        }
        let mut lines = Vec::new();
        for id in jobs {
            let owner = self.core.job(*id).map(|view| view.uid());
            let mut change = change.clone();
            if change.held == Some(Hold::ByUser) && owner != party.uid() {
                change.held = Some(Hold::ByOperator);
            }
            info!(job = id, uid = party.uid(), ?change, "change");
            let is_held = change.held.is_some_and(|held| held != Hold::No);
            lines.push(match (change.requeue, change.held) {
                (true, _) => format!("job {id} is being stopped, and waits again"),
                (false, Some(_)) if is_held => format!("job {id} is held"),
                (false, Some(_)) => format!("job {id} is released"),
                (false, None) => format!("job {id} is changed"),
            });
            let name = change.name.clone();
            self.step(Event::Change { job: *id, change })?;
            if let Some((name, view)) = name.zip(self.core.job(*id)) {
                self.known.on_renamed(*id, view.uuid(), name);
            }
        }
        self.answer_durably(link, &ToClient::Text { request, text: lines.join("\n") });
        Ok(())
    }
}
