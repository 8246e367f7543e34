//! Every operation on every kind of job, on the cluster's core in virtual time. Each cell of the table in
//! docs/design/job-kinds.md is compared with what its scenario observes.

/// Defines the rows or the columns of the table with their headings, so that `ALL` cannot lack one.
macro_rules! headings {
    ($(#[$doc:meta])* enum $name:ident { $($variant:ident = $heading:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $($variant,)* }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub fn heading(self) -> &'static str {
                match self { $(Self::$variant => $heading,)* }
            }
        }
    };
}

mod commands;
mod kind;
mod node;
mod operation;
mod page;
mod scheduler;
mod site;
mod watch;

use kind::Kind;
use operation::Operation;

const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;

#[test]
fn operations_on_each_kind_of_job_match_documented_table() {
    let mut documented = page::read_cells(include_str!("../../../../docs/design/job-kinds.md"));
    let mut differences = Vec::new();
    for kind in Kind::ALL {
        for operation in Operation::ALL {
            let row = kind.heading();
            let column = operation.heading();
            let expected = documented.remove(&(row, column)).unwrap_or_default();
            // A scenario that panics is one difference, so that the report names its cell and shows the others.
            match std::panic::catch_unwind(|| operation.observe(*kind)) {
                Ok(observed) if observed == expected => {}
                Ok(observed) => differences
                    .push(format!("{row}, {column}\n  documented: {expected}\n  observed:   {observed}")),
                Err(_) => differences.push(format!("{row}, {column}: the scenario has panicked")),
            }
        }
    }
    for (row, column) in documented.keys() {
        differences.push(format!("{row}, {column}: there is no such scenario"));
    }
    assert!(differences.is_empty(), "docs/design/job-kinds.md differs:\n{}", differences.join("\n"));
}
