//! The facts by which the scheduler orders a job among others, readable without decoding its job record.

use super::lists::{get_text, put_text};
use crate::codec::{DecodeError, Reader, Writer};

/// The longest name of a queue or an account, in bytes.
pub(super) const LABEL_BYTES_MAX: usize = 64;

/// A command sets `queue` and `account`, or leaves them empty for the user's defaults. The scheduler fills
/// in these defaults and all other fields before it stores the job.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Ticket {
    pub queue: String,
    pub account: String,
    /// The time of submission on the scheduler's axis, in ns.
    pub submitted: u64,
    /// A hash that jobs share if the run time of one predicts that of the other; 0: none.
    pub kernel: u64,
    pub subtasks: u32,
    /// The most cores that the job can use at once.
    pub cores: u32,
    /// The fewest cores that it can start with.
    pub cores_min: u32,
    /// The most memory that a subtask asks for.
    pub mem_bytes: u64,
    /// Cells of all subtasks.
    pub cells: u64,
    /// Cells per core of the longest subtask.
    pub longest: u64,
}

impl Ticket {
    /// From the values of `-p` and `-A`; an error is one line.
    pub fn named(queue: Option<&str>, account: Option<&str>) -> Result<Self, String> {
        let checked = |option: &str, given: Option<&str>| match given {
            Some(name) if name.is_empty() || !is_label(name) => Err(format!(
                "{option} {}: wanted a name of 1 to {LABEL_BYTES_MAX} ASCII characters without spaces",
                name.escape_debug()
            )),
            _ => Ok(given.unwrap_or_default().to_owned()),
        };
        Ok(Self { queue: checked("-p", queue)?, account: checked("-A", account)?, ..Self::default() })
    }

    pub(super) fn encode(&self, w: &mut Writer) {
        put_text(w, &self.queue);
        put_text(w, &self.account);
        [self.submitted, self.kernel].into_iter().for_each(|v| w.u64(v));
        [self.subtasks, self.cores, self.cores_min].into_iter().for_each(|v| w.u32(v));
        [self.mem_bytes, self.cells, self.longest].into_iter().for_each(|v| w.u64(v));
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            queue: get_label(r)?,
            account: get_label(r)?,
            submitted: r.u64()?,
            kernel: r.u64()?,
            subtasks: r.u32()?,
            cores: r.u32()?,
            cores_min: r.u32()?,
            mem_bytes: r.u64()?,
            cells: r.u64()?,
            longest: r.u64()?,
        })
    }
}

fn is_label(name: &str) -> bool {
    name.len() <= LABEL_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(super) fn get_label(r: &mut Reader<'_>) -> Result<String, DecodeError> {
    let name = get_text(r, LABEL_BYTES_MAX)?;
    if is_label(&name) { Ok(name) } else { Err(DecodeError::Impossible("name of a queue or account")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Wants;

    #[test]
    fn names_are_checked_and_stored() {
        let ticket = Ticket { cells: 7, ..Ticket::named(Some("night"), Some("sea@cpu")).unwrap() };
        let wants = Wants { ticket, ..Wants::default() };
        assert_eq!(Wants::from_bytes(&wants.to_bytes()), Ok(wants));
        for bad in ["", "a b", "a\u{1b}", &"x".repeat(65)] {
            assert!(Ticket::named(None, Some(bad)).unwrap_err().starts_with("-A "));
        }
    }
}
