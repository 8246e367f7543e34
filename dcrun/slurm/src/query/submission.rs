//! What sacct shows of a job's submission: its directory, files, command and script. They come from the job's history,
//! which only its owner and operators get.

use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_client::job_history::RecordedJob;
use dc_model::JobId;
use dc_model::cluster::query::detail::JobRecordDetail;

use dc_model::cluster::RunId;
use dc_model::job::JobRecord;

pub(crate) struct JobSubmission {
    pub files: JobRecordDetail,
    /// The command that submitted the job, without its options.
    pub command: String,
    pub script: Option<Vec<u8>>,
}

impl JobSubmission {
    fn from_record(record: &JobRecord) -> Self {
        let files = JobRecordDetail::from_record(record);
        if record.is_placeholder() {
            return Self { files, command: String::new(), script: None };
        }
        let script = record.submitted_script();
        let (program, words) = match &script {
            Some(script) if script.is_wrapped => ("sbatch --wrap", vec![script.text.clone()]),
            Some(script) => ("sbatch", [&script.name].into_iter().chain(&script.args).cloned().collect()),
            None => ("dcrun", record.argv.clone()),
        };
        let command = format!("{program} {}", String::from_utf8_lossy(&words.join(&b' ')));
        Self {
            files,
            command: if words.is_empty() { String::new() } else { command },
            script: script.map(|it| {
                if it.is_wrapped { [b"#!/bin/sh\n", &it.text[..], b"\n"].concat() } else { it.text }
            }),
        }
    }

    /// `None` if the job has no history, or this user may not see it.
    pub(crate) fn fetch(connection: &mut SchedulerConnection, job: u64) -> Result<Option<Self>, CliError> {
        let records = connection.job_history(RunId::of_job(JobId(job)), true)?.and_then(|it| it.records);
        let recorded = records.map(|it| RecordedJob::decode(*it)).transpose();
        Ok(recorded
            .map_err(|error| connection.invalid_answer(error))?
            .map(|it| Self::from_record(&it.record)))
    }
}
