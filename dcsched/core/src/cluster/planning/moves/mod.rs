//! Jobs that save, stop and continue elsewhere or later: off drained nodes, and at the end of a gap.
//! They are stopped as preemption's victims are. docs/design/preemption-states.md has the tables.

pub(crate) mod drain;
pub(crate) mod gaps;
pub(crate) mod record;
pub(crate) mod saving;
