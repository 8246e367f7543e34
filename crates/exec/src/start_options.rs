//! What a request to start a job says besides the job and its user.

use crate::script_cgroup::parse_script_limit;
use std::fmt;

/// Written `[GROUP/BYTES][;[GID];[UUID]]` in a request.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StartOptions {
    /// `GROUP/BYTES` for a step whose script has a limit on memory, and else empty.
    pub script_limit: String,
    /// The job's primary group. It counts only if the user is a member.
    pub group: Option<u32>,
    /// The script whose private directories a step shares.
    pub outer_job: Option<[u8; 16]>,
}

impl fmt::Display for StartOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.script_limit)?;
        match (self.group, self.outer_job.map(u128::from_be_bytes)) {
            (None, None) => Ok(()),
            (Some(group), None) => write!(f, ";{group};"),
            (None, Some(job)) => write!(f, ";;{job:x}"),
            (Some(group), Some(job)) => write!(f, ";{group};{job:x}"),
        }
    }
}

impl StartOptions {
    /// Parses exactly what `Display` writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(';');
        let script_limit = parts.next()?.to_owned();
        if !script_limit.is_empty() {
            parse_script_limit(&script_limit)?;
        }
        let group = parts.next().unwrap_or_default().parse().ok();
        let outer_job =
            u128::from_str_radix(parts.next().unwrap_or_default(), 16).ok().map(u128::to_be_bytes);
        let options = Self { script_limit, group, outer_job };
        if options.to_string() == text { Some(options) } else { None }
    }
}
