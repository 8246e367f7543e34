//! Notices hangs of a job on this machine.

use dc_job::job::Job;
use dc_job::silence::{JobPart, PartOrder, PartStacks, SilenceJudge, WatchedUnit};
use dc_model::wire::{NodeStacks, SilenceReport, ToStarter, WatchedRanks};

#[derive(Default, Debug)]
pub(super) struct LocalSilences(SilenceJudge);

fn local_part(ranks: WatchedRanks) -> JobPart {
    JobPart { job: 0, ranks, node: 0 }
}

fn to_messages(orders: Vec<PartOrder>) -> Vec<ToStarter> {
    orders.into_iter().map(|(part, order)| ToStarter::Silence { ranks: part.ranks, order }).collect()
}

impl LocalSilences {
    pub(crate) fn on_reports(
        &mut self,
        now_ns: u64,
        job: &Job,
        reports: Vec<SilenceReport>,
    ) -> Vec<ToStarter> {
        let mut orders = Vec::new();
        for report in reports {
            let part = local_part(report.ranks);
            orders.extend(self.0.on_report(now_ns / 1_000_000, part, report, WatchedUnit::led_by(part, job)));
        }
        to_messages(orders)
    }

    pub(crate) fn on_stacks(
        &mut self,
        now_ns: u64,
        name: &str,
        ranks: WatchedRanks,
        stacks: NodeStacks,
    ) -> Vec<ToStarter> {
        let stacks =
            PartStacks { title: format!("job {name}"), host: crate::process_env::local_host_name(), stacks };
        to_messages(self.0.on_stacks(now_ns / 1_000_000, local_part(ranks), &stacks))
    }

    pub(crate) fn describe(&self, job: &Job) -> String {
        self.0.describe(0, |part| part.is_current(job))
    }
}
