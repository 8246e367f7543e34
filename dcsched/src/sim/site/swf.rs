//! Reads the Standard Workload Format of the Parallel Workloads Archive: comments after `;`, and a job on
//! each other line, as 18 numbers of which -1 means unknown.

/// The longest time in a trace, in seconds: about 60 years.
const TRACE_VALUE_MAX: f64 = 2e9;

/// A job of a workload trace. Times are in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceJob {
    pub submitted: u64,
    pub run_time: u64,
    /// The user's time limit; at least `run_time`.
    pub time_limit: u64,
    pub processors: u32,
    pub user: u32,
    pub program: u32,
    pub fails: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct WorkloadTrace {
    pub processors: u32,
    /// In the order of submission, the first at time 0.
    pub jobs: Vec<TraceJob>,
    /// The number of skipped lines: jobs that never ran, and parts of jobs.
    pub skipped: usize,
}

/// Parses a trace. An error names the line.
pub fn parse(text: &str) -> Result<WorkloadTrace, String> {
    let mut trace = WorkloadTrace::default();
    let mut nodes = 0;
    for (number, line) in (1..).zip(text.lines()) {
        let (line, comment) = line.split_once(';').unwrap_or((line, ""));
        let header = |key: &str| comment.trim().strip_prefix(key)?.split_whitespace().next()?.parse().ok();
        trace.processors = header("MaxProcs:").unwrap_or(trace.processors);
        nodes = header("MaxNodes:").unwrap_or(nodes);
        if !line.trim().is_empty() {
            let job = parse_job(line).map_err(|why| format!("line {number}: {why}"))?;
            trace.skipped += usize::from(job.is_none());
            trace.jobs.extend(job);
        }
    }
    trace.jobs.sort_by_key(|job| job.submitted);
    let first = trace.jobs.first().ok_or("it has no job that ran")?.submitted;
    trace.jobs.iter_mut().for_each(|job| job.submitted -= first);
    trace.processors =
        trace.jobs.iter().fold(trace.processors.max(nodes), |most, job| most.max(job.processors));
    Ok(trace)
}

fn parse_job(line: &str) -> Result<Option<TraceJob>, String> {
    let numbers: Option<Vec<f64>> = line.split_whitespace().map(|word| word.parse().ok()).collect();
    let Some(
        &[_, submitted, _, run_time, had, _, _, asked, time_limit, _, status, user, _, program, _, _, _, _],
    ) = numbers.as_deref()
    else {
        return Err(
            "wanted 18 numbers with spaces between, as plain UTF-8 text that is not compressed".to_owned()
        );
    };
    if let Some(odd) = [submitted, run_time, had, asked, time_limit]
        .into_iter()
        .find(|it| !(-1.0..=TRACE_VALUE_MAX).contains(it))
    {
        return Err(format!("{odd:e} is not a time or number of processors"));
    }
    let processors = if had >= 1.0 { had } else { asked } as u32;
    let has_run = submitted >= 0.0 && run_time >= 1.0 && processors > 0 && !(2.0..=4.0).contains(&status);
    if !has_run {
        return Ok(None);
    }
    Ok(Some(TraceJob {
        submitted: submitted as u64,
        run_time: run_time as u64,
        time_limit: time_limit.max(run_time) as u64,
        processors,
        user: user as u32,
        program: program as u32,
        fails: status == 0.0 || status == 5.0,
    }))
}
