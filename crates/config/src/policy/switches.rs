//! The tables of the network's switches.

use super::{TableLists, keys};
use crate::NODES_MAX;
use dc_model::syntax::hostlist;
use std::collections::BTreeMap;

const SWITCHES_MAX: usize = 5000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SwitchSettings {
    pub name: String,
    /// The nodes of this switch. A node belongs to one switch only.
    pub nodes: Vec<String>,
    /// Index in [`super::PolicySettings::switches`].
    pub parent: Option<usize>,
}

pub(super) fn read_switch_tables(lists: &mut TableLists<'_, '_>) -> Vec<SwitchSettings> {
    let mut switch_by_node = BTreeMap::new();
    lists.read(&keys::SWITCH_NAME, SWITCHES_MAX, |section, name, before: &[SwitchSettings]| {
        let nodes = match section.value(&keys::SWITCH_NODES) {
            Some(list) => hostlist::parse(&list, NODES_MAX).unwrap_or_default(),
            None => Vec::new(),
        };
        for node in &nodes {
            if let Some(other) = switch_by_node.insert(node.clone(), name.clone())
                && other != name
            {
                let text = format!("switches.nodes: {node} is on switch {other} already");
                section.add_problem(section.last_offset(), text);
                break;
            }
        }
        let mut parent = None;
        if let Some(named) = section.value(&keys::SWITCH_PARENT) {
            parent = before.iter().position(|switch| switch.name == named);
            if parent.is_none() {
                let text = format!("switches.parent: no switch above this one is called {named}");
                section.add_problem(section.last_offset(), text);
            }
        }
        SwitchSettings { name, nodes, parent }
    })
}
