//! The content and format of a CPU claim file, in which a dcrun announces the CPUs it uses. Files may come from
//! anybody, so nothing in them is trusted.

use dc_model::{CpuSet, JobUuid};

/// The first line of a CPU claim file. Files of other versions have another first line and are ignored.
const CLAIM_HEADER: &str = "dc-claim 2";
/// The maximum length of the job name in a CPU claim file, in bytes.
pub const CLAIM_JOB_NAME_BYTES_MAX: usize = 64;
/// The maximum number of enclosing jobs listed in a CPU claim file; with deeper nesting the outermost ones count as
/// neighbours.
pub const ENCLOSING_JOBS_MAX: usize = 64;

/// The content of a CPU claim file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CpuClaimContent {
    /// Process ID in the owner's own PID namespace. For display only: in another namespace it may be a different
    /// process.
    pub pid: u32,
    pub job: JobUuid,
    /// The job's name, cut to [`NAME_BYTES_MAX`].
    pub name: String,
    /// The enclosing jobs, innermost first: they share their CPUs with this one on purpose.
    pub enclosing_jobs: Vec<JobUuid>,
    /// The CPUs in use, by the host's numbers; empty if the ranks are not bound.
    pub cpus: CpuSet,
    /// The names of the GPUs in use.
    pub gpus: Vec<String>,
}

pub(super) fn show(content: &CpuClaimContent) -> String {
    let enclosing_jobs: Vec<String> =
        content.enclosing_jobs.iter().take(ENCLOSING_JOBS_MAX).map(JobUuid::to_string).collect();
    let CpuClaimContent { pid, job, name, cpus, .. } = content;
    let mut end = name.len().min(CLAIM_JOB_NAME_BYTES_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    let name = name[..end].replace('\n', " ");
    let gpus =
        if content.gpus.is_empty() { String::new() } else { format!("gpus {}\n", content.gpus.join(",")) };
    format!(
        "{CLAIM_HEADER}\npid {pid}\njob {job}\nname {name}\nwithin {}\ncpus {cpus}\n{gpus}",
        enclosing_jobs.join(",")
    )
}

/// Parses what [`format_claim`] writes; `None` for anything else.
pub(super) fn parse_claim(text: &str) -> Option<CpuClaimContent> {
    let mut lines = text.strip_suffix('\n')?.split('\n');
    if lines.next() != Some(CLAIM_HEADER) {
        return None;
    }
    let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
    let pid = field("pid")?.parse().ok()?;
    let job = JobUuid::parse(field("job")?)?;
    let name = field("name").filter(|name| name.len() <= CLAIM_JOB_NAME_BYTES_MAX)?.to_owned();
    let enclosing_jobs = field("within")?;
    let enclosing_jobs = enclosing_jobs.split(',').filter(|uuid| !uuid.is_empty());
    let enclosing_jobs =
        enclosing_jobs.take(ENCLOSING_JOBS_MAX + 1).map(JobUuid::parse).collect::<Option<Vec<_>>>()?;
    let cpus = CpuSet::parse(field("cpus")?)?;
    let gpus = match lines.next() {
        Some(line) => line.strip_prefix("gpus ")?.split(',').map(str::to_owned).collect(),
        None => Vec::new(),
    };
    let is_whole = lines.next().is_none() && enclosing_jobs.len() <= ENCLOSING_JOBS_MAX;
    is_whole.then_some(CpuClaimContent { pid, job, name, enclosing_jobs, cpus, gpus })
}
