//! The error with which the core refuses a submission or an order.

use std::fmt;

/// One line for the user: what is refused, and what to do. Callers pass it on, and never look into it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal(String);

impl From<String> for Refusal {
    fn from(line: String) -> Self {
        Self(line)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for String {
    fn from(refusal: Refusal) -> Self {
        refusal.0
    }
}
