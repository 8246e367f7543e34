//! Lays a request out on the free resources of nodes, or says why it does not fit. Knows nothing of the table of jobs, of
//! queues or of the present time.

mod amounts;
mod kind_search;
mod limited_layout;
mod nearness;
mod rank_layout;
mod resource_amount;
mod shape;
mod sharded_gpus;
mod step;
mod tier;
mod wording;

pub use amounts::or_unlimited;
pub use amounts::{HeldAmounts, HeldResource, SECOND_NS, count_gpus, has_gpus_or_shards};
pub use limited_layout::LimitedLayout;
pub use nearness::node_map::{NameKey, NodeMap, SiteSwitch};
pub use nearness::rule::{NearnessRule, SwitchLimit};
pub use nearness::search::NodeRoom;
pub use nearness::trade::{
    COMPARED_NODES_MIN, ComparedNode, NodeClass, NodeTrade, PASSED_PER_COMPARED, SPEED_PERCENT_MIN,
};
pub use rank_layout::{
    GangLayout, MappedRanks, NodeRanks, RankMemory, RankRoom, gang_memory_bytes, most_ranks_on_a_node,
};
pub use resource_amount::ResourceAmount;
pub use shape::choose::{NodeShape, choose_shape};
pub use shape::limits::{NodeSizes, ShapeLimits};
pub use shape::need::{NodeOffer, ShapeDemand, ShapeRules};
pub use step::StepDemand;
pub use tier::NodeTier;
pub use wording::{count, count_is, there_are};
