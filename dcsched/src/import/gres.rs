//! Converts a node's Gres into `resources`, and compares gres.conf with it. dc finds the cards, their files and their
//! cores by itself.

use super::nodes::SlurmNodes;
use super::setting::{SettingList, SlurmSetting, is_among, parse_count};
use super::slurm_conf::SlurmConf;
use dc_model::GresCounts;
use dc_model::node::gres::{GPU_KIND, GRES_SYNTAX, SHARD_KIND};
use std::collections::BTreeSet;

const MPS_REMARK: &str = "dc has no MPS. Jobs share GPUs by shards, such as resources = \"gpu:4,shard:16\".";

#[derive(Clone, Default, Debug)]
pub struct NodeGres(GresCounts);

/// Removes the sockets from a list such as `gpu:2(S:0,1),nic:1`.
fn without_sockets(list: &str) -> String {
    list.split(['(', ')']).step_by(2).collect()
}

impl NodeGres {
    pub fn read(setting: &SlurmSetting) -> Self {
        let mut all = GresCounts::NONE;
        for item in without_sockets(&setting.value).to_lowercase().split(',').filter(|it| !it.is_empty()) {
            let mut words: Vec<_> = item.split(':').collect();
            let count =
                words[1..].last().and_then(|it| parse_count(it)).inspect(|_| _ = words.pop()).unwrap_or(1);
            let counts = GresCounts::parse(&format!("{}:{count}", words.join(":")));
            match counts {
                _ if words.contains(&"no_consume") => {
                    setting.lost(&format!(
                        "{item}: jobs use up what they get. Make it one of the node's features."
                    ));
                }
                _ if words[0] == "mps" => setting.lost(MPS_REMARK),
                Some(_) if count == 0 => {}
                Some(counts) => all = all.plus(&counts),
                None => {
                    setting.lost(&format!("{item}: resources takes {GRES_SYNTAX}. Count it in larger units."))
                }
            }
        }
        if all.of_kind(GPU_KIND).any(|(model, _)| !model.is_empty()) {
            setting.to_do(
                "A GPU's type must be words of the card's own name, as a100 is of NVIDIA A100-SXM4, or its node is drained. \
                 Compare it with nvidia-smi -L.",
            );
        }
        Self(all)
    }

    pub fn text(&self) -> Option<String> {
        if self.0.is_empty() { None } else { Some(self.0.to_string()) }
    }

    pub fn has_gpus(&self) -> bool {
        self.has(GPU_KIND)
    }

    fn has(&self, kind: &str) -> bool {
        self.0.get(kind).is_some()
    }
}

/// The numbers of the NVIDIA cards that a setting names.
fn card_numbers(files: &SlurmSetting) -> Vec<u32> {
    // The syntax of host lists, which takes no slashes.
    let names =
        dc_model::syntax::hostlist::parse(&files.value.replace("/dev/nvidia", "n"), 1024).unwrap_or_default();
    names.iter().filter_map(|name| name.strip_prefix('n')?.parse().ok()).collect()
}

/// Remarks on a line of gres.conf that is for these nodes. Returns its files if they are cards.
fn compare_line<'a>(
    line: &'a SettingList,
    nodes: &SlurmNodes<'_>,
    own: &BTreeSet<usize>,
) -> Option<&'a SlurmSetting> {
    let name = line.get("Name")?;
    let kind = name.value.to_lowercase();
    let files = line.get("File Files MultipleFiles");
    line.all("Type Count");
    if kind == "mps" {
        name.lost(MPS_REMARK);
    } else if !own.is_empty() && !own.iter().any(|at| nodes.all[*at].gres.has(&kind)) {
        name.lost(
            "The Gres of these nodes in slurm.conf has none that dc takes. Add it to resources in [[nodes]].",
        );
    } else if let Some(files) = files.filter(|_| !is_among(&kind, &format!("{GPU_KIND} {SHARD_KIND}"))) {
        files.lost("dc counts and numbers this resource, but keeps no job from its files.");
    }
    files.filter(|_| kind == GPU_KIND)
}

/// Returns for each node the numbers of the cards that gres.conf leaves out before its last.
pub fn compare_gres_conf(conf: &SlurmConf<'_>, nodes: &SlurmNodes<'_>) -> Vec<Vec<u32>> {
    let mut cards: Vec<Vec<(u32, &SlurmSetting)>> = vec![Vec::new(); nodes.all.len()];
    for line in &conf.gres_lines {
        let own = match line.get("NodeName") {
            Some(names) => nodes.select(names),
            None => (0..nodes.all.len()).collect(),
        };
        let Some(files) = compare_line(line, nodes, &own) else { continue };
        let numbers = card_numbers(files);
        own.into_iter().for_each(|at| cards[at].extend(numbers.iter().map(|number| (*number, files))));
    }
    let mut left_out = Vec::new();
    for own in cards {
        let last = own.iter().max_by_key(|(number, _)| *number);
        let is_listed = |number: &u32| own.iter().any(|(listed, _)| listed == number);
        let gaps: Vec<u32> =
            last.into_iter().flat_map(|(last, _)| 0..*last).filter(|number| !is_listed(number)).collect();
        if let Some((_, files)) = last.filter(|_| !gaps.is_empty()) {
            files.to_do("gpus_excluded counts the cards as nvidia-smi -L does. Check that their files have the same numbers.");
        }
        left_out.push(gaps);
    }
    left_out
}
