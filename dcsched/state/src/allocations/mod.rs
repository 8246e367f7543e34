//! Allocations: cores, memory and devices on several nodes that a script or an array's task holds, whether anything runs
//! there or not. Jobs that are submitted into one take their cores from it; every other job takes them from the cluster.
//! docs/design/cluster-states.md has the tables.

pub(crate) mod entry;
pub(crate) mod gathers;
pub(crate) mod scripts;
pub(crate) mod steps;
pub(crate) mod table;
pub(crate) mod view;
