//! The state of nodes.

pub(crate) mod control;
pub(crate) mod free;
pub(crate) mod leases;
pub(crate) mod live;
pub(crate) mod occupancies;
pub(crate) mod on_demand;
pub(crate) mod record;
pub(crate) mod registration;
pub(crate) mod registry;
pub(crate) mod starters;
