//! Listings and details of jobs and nodes, and the progress and expected starts that they show.

pub(super) mod details;
mod held_nodes;
pub(super) mod listing;
pub(super) mod node_rows;
pub(super) mod progress;
pub(super) mod rows;
pub(super) mod site;
pub(super) mod starts;
