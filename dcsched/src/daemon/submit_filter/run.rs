//! The work of a filter thread: describes a request, runs the site's submit filter, and reads its answer. All of it may
//! block.

use super::answer::FilterAnswer;
use super::input::{describe_action, describe_job};
use crate::daemon::settings::SubmitFilterProgram;
use crate::daemon::site_command::SiteCommand;
use crate::daemon::submission::RawSubmission;
use crate::daemon::text::sanitize_line;
use dc_model::cluster::{Change, ResourceRequest, SchedulingInfo};
use dc_model::job::JobRecord;
use dcsched_core::cluster::JobId;
use serde_json::Value;
use tracing::warn;

/// A job as it was when its update arrived.
#[derive(Debug)]
pub struct JobBeforeUpdate {
    pub id: JobId,
    pub uid: u32,
    pub request: ResourceRequest,
    pub record: Vec<u8>,
}

fn decode_record(bytes: &[u8]) -> Result<JobRecord, String> {
    dc_spool::job::decode(bytes).map_err(|error| format!("the job record cannot be read: {error}"))
}

impl SubmitFilterProgram {
    /// Returns the answer of a filter that accepts. An error is the line for the user.
    fn ask(&self, input: &Value) -> Result<FilterAnswer, String> {
        let command = SiteCommand {
            argv: vec![self.path.clone().into()],
            input: format!("{input}\n"),
            env: Vec::new(),
        };
        let answer = command.output(self.timeout).and_then(|output| {
            FilterAnswer::parse(&output, &input["job"])
                .map_err(|why| format!("{} gave a wrong answer: {why}", self.path.display()))
        });
        let mut answer = answer.map_err(|why| {
            let why = sanitize_line(&why);
            warn!(uid = input["uid"].as_u64(), "the submit filter has failed: {why}");
            format!("the site's submit filter has failed, so the request is refused: {why}; tell an operator")
        })?;
        answer.warning = answer.warning.map(|text| sanitize_line(text.trim()));
        match &answer.refusal {
            Some(text) => Err(format!("refused by the site's submit filter: {}", text.trim())),
            None => Ok(answer),
        }
    }

    /// Passes a submission through the filter, which may change it.
    pub fn check_submission(&self, action: &str, sent: &mut RawSubmission) -> Result<(), String> {
        let mut record = decode_record(&sent.record)?;
        let mut input = describe_action(action, sent.uid);
        input["job"] = describe_job(&sent.wants, &record);
        let answer = self.ask(&input)?;
        if answer.apply_to_submission(&mut sent.wants, &mut record) {
            sent.record = dc_spool::job::encode(&record);
        }
        sent.remarks.refusal_suffix = answer.refusal_suffix();
        sent.remarks.warning = answer.warning;
        Ok(())
    }

    /// Shows the filter a job as this change by `by_uid` would leave it.
    pub fn check_update(
        &self,
        job: &JobBeforeUpdate,
        change: &Change,
        by_uid: u32,
    ) -> Result<FilterAnswer, String> {
        let mut record = decode_record(&job.record)?;
        let mut input = describe_action("update", job.uid);
        input["id"] = job.id.0.into();
        input["by_uid"] = by_uid.into();
        input["before"] = describe_job(&job.request, &record);
        let request = updated_request(&job.request, change, record.options.array.is_some());
        change.name.iter().for_each(|name| record.name.clone_from(name));
        input["job"] = describe_job(&request, &record);
        let answer = self.ask(&input)?;
        if answer.sets_fixed_memory(&request) {
            return Err("the site's submit filter wants other memory for it, which cannot be changed: submit it again"
                .to_owned());
        }
        Ok(answer)
    }
}

/// Applies a change as a client has sent it: an empty name keeps the job's, and an array's time limit is that of its
/// tasks.
fn updated_request(old: &ResourceRequest, change: &Change, is_array: bool) -> ResourceRequest {
    let mut request = old.clone();
    let mut change = change.clone();
    if let Some(named) = change.ticket.take() {
        if !named.queue.is_empty() {
            change.policy.get_or_insert_default().queues.get_or_insert_default();
        }
        let queue = if named.queue.is_empty() { old.scheduling.queue.clone() } else { named.queue };
        let account = if named.account.is_empty() { old.scheduling.account.clone() } else { named.account };
        change.ticket = Some(SchedulingInfo { queue, account, ..old.scheduling.clone() });
    }
    let task_ns = change.time_limit_ns.take_if(|_| is_array);
    change.task_time_s = task_ns.map(|ns| u32::try_from(ns.div_ceil(1_000_000_000)).unwrap_or(u32::MAX));
    change.apply(&mut request);
    request
}
