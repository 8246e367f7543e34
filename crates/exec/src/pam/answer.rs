//! dcd's answer to the question whether a user has a job on the node. The question is the user id (u32,
//! little-endian) and the host from which the login comes. The answer is lines of text, the last of which is empty.

use crate::request::uuid_text;
use std::fmt;

pub const LOGIN_ANSWER_BYTES_MAX: usize = 256;
/// The variables that dcd may give to a login. PAM passes them to programs that run as root, so the list is closed.
const LOGIN_VARIABLES: [&str; 3] = ["DC_JOB_ID", "DC_SLURM_JOB_ID", "SLURM_JOB_ID"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoginAnswer {
    NoJob,
    /// dcd knows no job of the user, and the scheduler does not answer.
    NoScheduler,
    /// The control group could not be made.
    Failed,
    Admitted {
        /// The UUID in the name of the control group.
        group: [u8; 16],
        /// Entries `NAME=NUMBER`.
        variables: Vec<String>,
    },
}

impl fmt::Display for LoginAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoJob => writeln!(f, "no job")?,
            Self::NoScheduler => writeln!(f, "no scheduler")?,
            Self::Failed => writeln!(f, "failed")?,
            Self::Admitted { group, variables } => {
                // To pam_env this line is a comment.
                writeln!(f, "# {}", uuid_text(group))?;
                variables.iter().try_for_each(|variable| writeln!(f, "{variable}"))?;
            }
        }
        writeln!(f)
    }
}

fn is_allowed_variable(entry: &str) -> bool {
    let is_allowed =
        |(name, value): (&str, &str)| LOGIN_VARIABLES.contains(&name) && value.parse::<u64>().is_ok();
    entry.split_once('=').is_some_and(is_allowed)
}

impl LoginAnswer {
    /// Parses exactly what `Display` writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix("\n\n")?.split('\n');
        let answer = match lines.next()? {
            "no job" => Self::NoJob,
            "no scheduler" => Self::NoScheduler,
            "failed" => Self::Failed,
            first => {
                let group = u128::from_str_radix(&first.strip_prefix("# ")?.replace('-', ""), 16).ok()?;
                let variables = lines.filter(|line| is_allowed_variable(line)).map(str::to_owned);
                Self::Admitted { group: group.to_be_bytes(), variables: variables.collect() }
            }
        };
        (answer.to_string() == text).then_some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_is_whole_and_sets_only_known_variables() {
        let with = |variable: &str| {
            LoginAnswer::Admitted { group: [7; 16], variables: vec![variable.to_owned()] }.to_string()
        };
        for text in [with("SLURM_JOB_ID=12"), "no job\n\n".to_owned()] {
            assert_eq!(LoginAnswer::parse(&text).unwrap().to_string(), text);
            assert!((0..text.len()).all(|length| LoginAnswer::parse(&text[..length]).is_none()));
        }
        for variable in
            ["LD_PRELOAD=/a.so", "DC_JOB_ID=1\nPATH=/a", "DC_JOB_ID=$(id)", "DC_JOB_ID=1\\", "DC_JOB_ID", ""]
        {
            assert_eq!(LoginAnswer::parse(&with(variable)), None, "{variable:?}");
        }
    }
}
