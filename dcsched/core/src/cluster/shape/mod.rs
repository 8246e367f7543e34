//! The shape of a script's allocation: its nodes, and the tasks, cores, memory and GPUs on each. One function,
//! [`choose_shape`], finds it among the nodes that are offered. Admission offers idle nodes, a start and a trial of
//! preemption offer what is free, and backfill offers what is expected to be free.

pub(super) mod admission;
mod choose;
mod limits;
mod near;
mod need;
pub(super) mod start;

pub use admission::ArrayTaskNeed;
pub(crate) use admission::describe_shape;
pub(crate) use choose::{NodeShape, choose_shape};
pub(crate) use limits::ShapeLimits;
pub use need::ShapeRules;
pub(crate) use need::{NodeOffer, ShapeDemand, or_unlimited};
