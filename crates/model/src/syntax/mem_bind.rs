//! Slurm's `--mem-bind`: the NUMA nodes from which the tasks of a step take their memory.

/// The variable that carries the option from sbatch and salloc to srun, and from srun to the nodes.
pub const MEM_BIND_VARIABLE: &str = "SLURM_MEM_BIND";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemBindNodes {
    /// The tasks have no policy.
    Unbound,
    /// Each task has the NUMA nodes of its CPUs.
    Local,
    /// The tasks of a node take its NUMA nodes in turn.
    Rank,
    /// The tasks of a node take these sets of NUMA nodes in turn.
    Masks(Vec<u64>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemBind {
    pub nodes: MemBindNodes,
    /// Whether a task takes other memory when its own is used up.
    pub is_preference: bool,
    /// The option has `verbose` or `sort`, which dc does not obey.
    pub has_ignored_word: bool,
}

impl MemBind {
    pub const SYNTAX: &str =
        "[prefer,]none, local, rank, map_mem:LIST or mask_mem:LIST, for NUMA nodes 0 to 63";

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut bind = Self { nodes: MemBindNodes::Unbound, is_preference: false, has_ignored_word: false };
        let mut is_map = false;
        for mut word in text.to_ascii_lowercase().split(',') {
            if let Some((kind @ ("map_mem" | "mapmem" | "mask_mem" | "maskmem"), first)) =
                word.split_once([':', '='])
            {
                is_map = kind.starts_with("map");
                bind.nodes = MemBindNodes::Masks(Vec::new());
                word = first;
            }
            match (word, &mut bind.nodes) {
                ("q" | "quiet" | "nosort", _) => {}
                ("v" | "verbose" | "sort", _) => bind.has_ignored_word = true,
                ("p" | "prefer", _) => bind.is_preference = true,
                ("no" | "none", _) => bind.nodes = MemBindNodes::Unbound,
                ("local", _) => bind.nodes = MemBindNodes::Local,
                ("rank", _) => bind.nodes = MemBindNodes::Rank,
                (_, MemBindNodes::Masks(masks)) => {
                    let (item, times) = word.split_once('*').unwrap_or((word, "1"));
                    masks.extend(std::iter::repeat_n(
                        parse_mask(item, is_map)?,
                        times.parse::<u8>().ok()?.into(),
                    ));
                }
                _ => return None,
            }
        }
        if bind.nodes == MemBindNodes::Masks(Vec::new()) { None } else { Some(bind) }
    }
}

fn parse_mask(item: &str, is_number_of_node: bool) -> Option<u64> {
    let radix = if is_number_of_node && !item.starts_with("0x") { 10 } else { 16 };
    let number = u64::from_str_radix(item.trim_start_matches("0x"), radix).ok()?;
    match number {
        0..64 if is_number_of_node => Some(1 << number),
        1.. if !is_number_of_node => Some(number),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_and_masks_become_sets_of_nodes() {
        let nodes = |text| Some(MemBind::parse(text)?.nodes);
        assert_eq!(nodes("q,map_mem:0*2,10,prefer"), Some(MemBindNodes::Masks(vec![1, 1, 1024])));
        assert_eq!(nodes("MASK_MEM:0x3,10"), Some(MemBindNodes::Masks(vec![3, 16])));
        for wrong in ["", "1", "map_mem:", "map_mem:64", "mask_mem:0", "map_mem:1*0", "map_mem:v", "local,3"]
        {
            assert_eq!(nodes(wrong), None, "{wrong}");
        }
    }
}
