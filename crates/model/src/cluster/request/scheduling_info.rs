//! The facts by which the scheduler orders a job among others, readable without decoding its job record.

use crate::codec::{BoundedText, DecodeError};
use crate::layout;
use crate::syntax::OptionError;

/// The longest name of a queue or an account, in bytes.
const LABEL_BYTES_MAX: usize = 64;

/// A job's queue, account and size. A command sets `queue` and `account`, or leaves them empty for the user's defaults.
/// The scheduler fills in these defaults and all other fields before it stores the job.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SchedulingInfo {
    pub queue: String,
    pub account: String,
    /// The time of submission on the scheduler's axis, in ns.
    pub submitted: u64,
    /// A hash that jobs share if the run time of one predicts that of the other; 0: none.
    pub kernel: u64,
    pub subtasks: u32,
    /// The most cores that the job can use at once.
    pub cores: u32,
    /// The fewest cores that the job can start with.
    pub cores_min: u32,
    /// The most memory that a subtask asks for.
    pub mem_bytes: u64,
    /// Cells of all subtasks.
    pub cells: u64,
    /// Cells per core of the longest subtask.
    pub longest: u64,
}

/// `dcsched dump` prints this text, so the type keeps its released name there.
impl std::fmt::Debug for SchedulingInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { queue, account, submitted, kernel, subtasks, cores, cores_min, mem_bytes, cells, longest } =
            self;
        f.debug_struct("Ticket")
            .field("queue", queue)
            .field("account", account)
            .field("submitted", submitted)
            .field("kernel", kernel)
            .field("subtasks", subtasks)
            .field("cores", cores)
            .field("cores_min", cores_min)
            .field("mem_bytes", mem_bytes)
            .field("cells", cells)
            .field("longest", longest)
            .finish()
    }
}

impl SchedulingInfo {
    /// Builds a job's scheduling info from the values of `-p` and `-A`. The error is a one-line message.
    pub fn from_names(queue: Option<&str>, account: Option<&str>) -> Result<Self, OptionError> {
        let checked = |option: &'static str, given: Option<&str>| match given {
            Some(name) if name.is_empty() || !is_valid_label(name) => {
                let why = format!("wanted a name of 1 to {LABEL_BYTES_MAX} ASCII characters without spaces");
                Err(OptionError::invalid(option, name, why))
            }
            _ => Ok(given.unwrap_or_default().to_owned()),
        };
        Ok(Self { queue: checked("-p", queue)?, account: checked("-A", account)?, ..Self::default() })
    }
}

pub(crate) fn is_valid_label(name: &str) -> bool {
    name.len() <= LABEL_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The layout of the name of a queue or an account.
pub(crate) struct LabelLayout;
layout!(LabelLayout: String, 4, |name, w| w.bytes(name.as_bytes()), |r| {
    let name = BoundedText::<LABEL_BYTES_MAX>::get(r)?;
    if is_valid_label(&name) { Ok(name) } else { Err(DecodeError::Invalid("name of a queue or account")) }
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ResourceRequest;

    #[test]
    fn queue_and_account_names_are_checked_and_stored() {
        let scheduling = SchedulingInfo {
            cells: 7,
            ..SchedulingInfo::from_names(Some("night"), Some("sea@cpu")).unwrap()
        };
        let request = ResourceRequest { scheduling, ..ResourceRequest::default() };
        assert_eq!(ResourceRequest::from_bytes(&request.to_bytes()), Ok(request));
        for bad in ["", "a b", "a\u{1b}", &"x".repeat(65)] {
            assert!(SchedulingInfo::from_names(None, Some(bad)).unwrap_err().to_string().starts_with("-A "));
        }
    }
}
