//! What `--contiguous` and `--switches` demand of a job's nodes.

use super::node_map::NodeMap;
use super::search::{NodeNeed, NodeRoom};
use crate::amounts::SECOND_NS;
use dc_model::format::format_clock;
use dc_model::{NodeId, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Copy, Debug)]
pub struct SwitchLimit {
    pub count: usize,
    /// From then on the job takes any switches.
    pub until: Tick,
}

/// At least one of the two options is in force.
#[derive(Clone, Debug)]
pub struct NearnessRule {
    map: Arc<NodeMap>,
    is_contiguous: bool,
    switch_limit: Option<SwitchLimit>,
}

impl NearnessRule {
    /// `None` if neither option is in force.
    pub fn new(map: &Arc<NodeMap>, is_contiguous: bool, switch_limit: Option<SwitchLimit>) -> Option<Self> {
        (is_contiguous || switch_limit.is_some()).then(|| Self {
            map: Arc::clone(map),
            is_contiguous,
            switch_limit,
        })
    }

    pub fn contiguous(map: &Arc<NodeMap>) -> Self {
        Self { map: Arc::clone(map), is_contiguous: true, switch_limit: None }
    }

    pub fn switch_wait_end(&self) -> Option<Tick> {
        Some(self.switch_limit?.until)
    }

    /// What is left of the rule once the job has waited long enough for its switches.
    pub fn after_switch_wait(&self) -> Option<Self> {
        if self.is_contiguous { Some(Self { switch_limit: None, ..self.clone() }) } else { None }
    }

    fn switches_max(&self) -> usize {
        match self.switch_limit {
            Some(limit) => limit.count,
            None => usize::MAX,
        }
    }

    pub fn is_met_by(&self, nodes: &[NodeId]) -> bool {
        self.map.switches_of(nodes).len() <= self.switches_max()
            && (!self.is_contiguous || self.map.are_consecutive(nodes))
    }

    /// Nodes that have room for a job within the rule, and the fewest of them that it may take.
    pub fn narrow(&self, rooms: &[NodeRoom], need: &NodeNeed) -> Option<(BTreeSet<NodeId>, usize)> {
        if self.is_contiguous {
            let nodes = self.map.consecutive_nodes(rooms, need, self.switches_max())?;
            let count = nodes.len();
            return Some((nodes, count));
        }
        let switches = self.map.fewest_switches(rooms, need)?;
        if switches.len() > self.switches_max() {
            return None;
        }
        let nodes = rooms.iter().map(|room| room.node).filter(|node| self.map.is_on(*node, &switches));
        Some((nodes.collect(), need.nodes_min))
    }

    /// A suffix for the text of what a job waits for.
    pub fn wait_text(&self, now: Tick) -> String {
        let mut text = String::new();
        if self.is_contiguous {
            text += ", on consecutive nodes (--contiguous)";
        }
        if let Some(SwitchLimit { count, until }) = self.switch_limit {
            let switches =
                if count == 1 { "1 switch".to_owned() } else { format!("at most {count} switches") };
            let left = format_clock(until.saturating_sub(now).div_ceil(SECOND_NS) * 1000);
            text += &format!(", on {switches} (--switches) or in {left} on any");
        }
        text
    }
}
