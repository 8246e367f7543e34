//! Reads the output of `sacct -P` line by line, and keeps little of each job.

use super::columns::SacctColumn::*;
use super::columns::{EXPORT_HINT, SacctFields, SacctHeader};
use super::request::ExportedRequest;
use super::times::{parse_date, parse_duration};
use dc_model::job::Array;
use dc_model::syntax::text::FileText;
use jiff::tz::TimeZone;
use std::collections::BTreeMap;
use std::io::{BufRead, Read};

const LINE_BYTES_MAX: u64 = 1 << 20;
/// The longest replay: 20 years.
const SPAN_MAX_S: u64 = 631_152_000;

/// One run of a job or of an array's task. Times are Unix times.
#[derive(Clone, Debug)]
pub struct ExportedJob {
    /// As sacct prints it.
    pub id: Box<str>,
    /// The number of the job or its array, and the index of the task.
    pub number: (u64, Option<u32>),
    /// Index in [`SacctExport::requests`].
    pub request: u32,
    pub name_hash: u64,
    pub eligible: u64,
    pub start: u64,
    /// `None` if the job still ran at the export.
    pub run_time_s: Option<u64>,
    pub has_failed: bool,
    pub node_list: Box<str>,
}

#[derive(Default, Debug)]
pub struct SacctExport {
    /// The jobs that have started, in the order in which they became eligible.
    pub(super) jobs: Vec<ExportedJob>,
    pub(super) requests: Vec<ExportedRequest>,
    /// The limits on the running tasks of arrays. sacct shows one only while tasks wait.
    pub(super) throttles: BTreeMap<u64, u32>,
    /// Jobs and tasks that still waited, or were cancelled while they did.
    pub(super) never_started: u64,
    /// From this Unix time on the export has all jobs: by default the first end of one, since sacct leaves out those
    /// that had ended before its `-S`.
    pub(super) from: u64,
    /// The last time in the export.
    pub(super) until: u64,
}

enum ExportLine {
    Step,
    NeverStarted { count: u64, end: Option<u64>, throttle: Option<(u64, u32)> },
    Started(ExportedJob, Box<ExportedRequest>),
}

/// Splits a job's id into its number and what follows `_`. The components of a heterogeneous job count as jobs.
fn parse_job_id(text: &str) -> Result<(u64, &str), &'static str> {
    let (job, tasks) = text.split_once('_').unwrap_or((text, ""));
    let (job, component) = job.split_once('+').unwrap_or((job, "0"));
    let number =
        job.parse::<u64>().ok().zip(component.parse().ok()).and_then(|(job, it)| job.checked_add(it));
    Ok((number.ok_or("wanted a job's number")?, tasks))
}

fn parse_line(fields: &SacctFields<'_>, zone: &TimeZone) -> Result<ExportLine, String> {
    let id_column =
        if fields.get(JobId).is_empty() && !fields.get(JobIdRaw).is_empty() { JobIdRaw } else { JobId };
    let id = fields.get(id_column);
    // sacct cuts a long list of tasks short with dots.
    if id.contains('.') && !id.contains('[') {
        return Ok(ExportLine::Step);
    }
    let (number, tasks) = fields.parse(id_column, parse_job_id)?;
    let mut latest = 0;
    let mut date = |column| {
        let time = fields.parse(column, |text| parse_date(text, zone, latest))?;
        latest = time.unwrap_or(latest);
        Ok::<_, String>(time)
    };
    let submit = date(Submit)?;
    let eligible = date(Eligible)?;
    let start = date(Start)?;
    let end = date(End)?;
    let elapsed = |column| fields.parse(column, |text| parse_duration(text, 1));
    let elapsed = elapsed(Elapsed)?.or(elapsed(ElapsedRaw)?);
    let state = fields.get(State);
    let run_time_s = elapsed.or(start.zip(end).map(|(start, end)| end.saturating_sub(start)));
    // Older releases of Slurm give a job that is cancelled while it waits a start, and a waiting one its expected start.
    let has_no_nodes = fields.get(NodeList) == "None assigned"
        || state == "PENDING"
        || state.starts_with("CANCELLED") && run_time_s == Some(0) && fields.get(AllocTres).is_empty();
    let Some(start) = start.filter(|_| !has_no_nodes) else {
        let tasks = tasks.trim_matches(['[', ']']);
        let (tasks, throttle) = tasks.split_once('%').unwrap_or((tasks, ""));
        let count = match Array::parse(tasks) {
            Ok(array) => array.count().into(),
            Err(_) => 1,
        };
        let throttle = throttle.parse().ok().filter(|it| *it > 0).map(|it| (number, it));
        return Ok(ExportLine::NeverStarted { count, end: end.filter(|_| state != "PENDING"), throttle });
    };
    let is_running = ["RUNNING", "SUSPENDED"].contains(&state) || fields.get(End) == "Unknown";
    let job = ExportedJob {
        id: id.into(),
        number: (number, tasks.parse().ok()),
        request: 0,
        name_hash: dc_sys::hash::hash64(fields.get(JobName).as_bytes()),
        eligible: eligible.or(submit).ok_or("the job has started, and has no time of submission")?.min(start),
        start,
        run_time_s: run_time_s.filter(|_| !is_running),
        has_failed: !["", "COMPLETED"].contains(&state),
        node_list: fields.get(NodeList).into(),
    };
    Ok(ExportLine::Started(job, Box::new(ExportedRequest::from_fields(fields)?)))
}

impl SacctExport {
    /// Reads an export whose times are local to `zone`. An error names the line.
    pub fn read(mut input: impl BufRead, zone: &TimeZone) -> Result<Self, String> {
        let mut export = Self::default();
        let mut first_end = u64::MAX;
        let mut header = None::<(String, SacctHeader)>;
        let mut cluster = String::new();
        let mut requests = BTreeMap::new();
        let mut bytes = Vec::new();
        for number in 1u64.. {
            let wrong = |why: String| format!("line {number}: {why}");
            bytes.clear();
            match input
                .by_ref()
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut bytes)
                .map_err(|it| it.to_string())?
            {
                0 => break,
                count if count as u64 == LINE_BYTES_MAX => {
                    return Err(wrong(format!("it is too long: {EXPORT_HINT}")));
                }
                _ => {}
            }
            let text = FileText::decode(&bytes).lossy();
            let line = text.trim_end_matches(['\n', '\r']);
            if line.trim_matches([' ', '\t', '|', ';']).is_empty() {
                continue;
            }
            let columns = match &header {
                // Several exports may have been joined.
                Some((first, _)) if first == line => continue,
                Some((_, columns)) => columns,
                None => {
                    header = Some((line.to_owned(), SacctHeader::parse(line).map_err(wrong)?));
                    continue;
                }
            };
            let read =
                |fields: &SacctFields<'_>| Ok((parse_line(fields, zone)?, fields.get(Cluster).to_owned()));
            let (parsed, of_cluster) = columns.read_line(line, read).map_err(wrong)?;
            let end = match parsed {
                ExportLine::Step => continue,
                ExportLine::NeverStarted { count, end, throttle } => {
                    export.never_started += count;
                    export.throttles.extend(throttle);
                    end
                }
                ExportLine::Started(job, request) => {
                    let next = requests.len() as u32;
                    let end = job.run_time_s.map(|it| job.start + it);
                    export.until = export.until.max(job.start);
                    export
                        .jobs
                        .push(ExportedJob { request: *requests.entry(*request).or_insert(next), ..job });
                    end
                }
            };
            first_end = first_end.min(end.unwrap_or(u64::MAX));
            export.until = export.until.max(end.unwrap_or(0));
            if !cluster.is_empty() && of_cluster != cluster {
                return Err(wrong(
                    "the job is of a second cluster: export one at a time, with sacct -M".to_owned(),
                ));
            }
            cluster = of_cluster;
        }
        let mut requests: Vec<_> = requests.into_iter().collect();
        requests.sort_unstable_by_key(|it| it.1);
        export.requests = requests.into_iter().map(|it| it.0).collect();
        export.sort_jobs();
        let first = export.jobs.first().ok_or("it has no job that ran")?;
        if export.until - first.eligible > SPAN_MAX_S {
            return Err(format!("job {} is more than 20 years before the last: remove its line", first.id));
        }
        // An export in which no job starts after another has ended is taken to be complete.
        export.from =
            if export.jobs.iter().any(|job| job.start >= first_end) { first_end } else { first.eligible };
        Ok(export)
    }

    /// Sets the Unix time before which jobs keep their start.
    pub fn set_start(&mut self, from: u64) -> Result<(), String> {
        if self.jobs.iter().all(|job| job.start < from) {
            return Err("all its jobs start before --from: give an earlier time".to_owned());
        }
        self.from = match self.jobs.first() {
            Some(first) => from.max(first.eligible),
            None => from,
        };
        Ok(())
    }

    /// Sorts the jobs. Of the lines that joined exports have for one run, one with its end is kept.
    fn sort_jobs(&mut self) {
        self.jobs.sort_unstable_by_key(|it| (it.number, it.start, it.run_time_s.is_none()));
        self.jobs.dedup_by_key(|it| (it.number, it.start));
        self.jobs.sort_unstable_by_key(|it| (it.eligible, it.number));
    }

    pub(super) fn request_of(&self, job: &ExportedJob) -> &ExportedRequest {
        &self.requests[job.request as usize]
    }

    /// How long a job runs in a replay. One that still ran at the export is taken to use its time limit.
    pub(super) fn run_time_s(&self, job: &ExportedJob) -> u64 {
        job.run_time_s.or(self.request_of(job).time_limit_s).unwrap_or(self.until - job.start)
    }

    /// Whether a job was running before the export is complete. It keeps its start, and its wait does not count.
    pub(super) fn is_running_at_first(&self, job: &ExportedJob) -> bool {
        job.start < self.from
    }
}
