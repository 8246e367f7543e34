//! Formats the effective settings in the syntax of dc.toml, to show what a daemon would use.

use crate::{EffectiveSetting, NodeConfigSettings, SiteConfig};
use std::fmt::Write as _;

/// How many node names at most are listed when the effective configuration is printed.
const NODES_SHOWN_MAX: usize = 20;

impl SiteConfig {
    /// All keys with their effective values and the origin of each, as a TOML file. If `node` is given, with
    /// that node's settings.
    #[must_use]
    pub fn to_toml(&self, node: Option<&NodeConfigSettings>) -> String {
        let mut out = String::new();
        let of_node = |entry: &&EffectiveSetting| entry.key.table() == "node";
        let others = self.entries.iter().filter(|entry| !of_node(entry));
        let nodes = match node {
            Some(node) => node.entries.iter().collect::<Vec<_>>(),
            None => self.entries.iter().filter(of_node).collect(),
        };
        let mut table = "";
        for entry in others.chain(nodes) {
            if entry.key.table() != table {
                table = entry.key.table();
                let head = match node.filter(|_| table == "node") {
                    Some(node) => format!("[[nodes]]\nname = \"{}\"", node.name),
                    None => format!("[{table}]"),
                };
                let _ = writeln!(out, "{}{head}", if out.is_empty() { "" } else { "\n" });
            }
            let _ = match (entry.line, entry.value.is_empty()) {
                (_, true) => writeln!(out, "# {}: {}", entry.key.name(), entry.key.default_text()),
                (Some(line), _) => writeln!(out, "{} = {} # line {line}", entry.key.name(), entry.value),
                (None, _) if table == "node" => writeln!(out, "{} = {}", entry.key.name(), entry.value),
                (None, _) => writeln!(out, "{} = {} # default", entry.key.name(), entry.value),
            };
        }
        let providers = self.providers.iter().map(|it| &it.entries);
        for entries in
            providers.chain(self.command_providers.iter().map(|it| &it.entries)).filter(|_| node.is_none())
        {
            out += "\n[[provider]]\n";
            let set = entries.iter().filter(|entry| !entry.value.is_empty());
            out.extend(set.map(|entry| format!("{} = {}\n", entry.key.name(), entry.value)));
        }
        for (table, entries) in self.policy.tables.iter().filter(|_| node.is_none()) {
            let _ = writeln!(out, "\n[[{table}]]");
            out.extend(entries.iter().map(|entry| format!("{} = {}\n", entry.key.name(), entry.value)));
        }
        let count = self.nodes.len();
        if count > 0 && node.is_none() {
            let names: Vec<_> = self.node_names().take(NODES_SHOWN_MAX).map(|name| name.as_str()).collect();
            let more = if count > NODES_SHOWN_MAX { ", …" } else { "" };
            let _ = writeln!(out, "\n# [[nodes]]: {count} named: {}{more}", names.join(", "));
        }
        out
    }
}
