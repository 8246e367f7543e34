//! What a job needs and holds, and which nodes can serve it.

pub(crate) mod features;
pub(crate) mod held_resources;
pub(crate) mod node_fit;
pub(crate) mod predict;
pub(crate) mod queue_nodes;
pub(crate) mod shape;
