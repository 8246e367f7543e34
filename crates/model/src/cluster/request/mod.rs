//! The parts of a job's resource request, and changes to it.

pub(super) mod annotations;
pub(super) mod change;
pub(super) mod constraint;
pub(super) mod dependencies;
pub(super) mod nearness;
pub(super) mod policy;
pub(super) mod resources;
pub(super) mod scheduling_info;
pub(super) mod shape;
pub(super) mod size_change;
pub(super) mod step;
