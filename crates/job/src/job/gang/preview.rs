//! Plans the placement of a gang on idle nodes that all have one machine's topology.

use crate::auto_cores::max_ranks_on_node;
use crate::job::{GangMember, JobSpec, NodeShareSpec, min_gang_shape, plan_gang_members};
use crate::node_pool::NodeCorePool;
use dc_model::cluster::NodeRequest;

/// Where the scheduler would put the gang's maximum number of ranks on its minimum number of nodes; `None` if they do
/// not fit.
#[must_use]
pub fn plan_gang(spec: &JobSpec, request: &NodeRequest) -> Option<Vec<GangMember>> {
    let mut idle = NodeCorePool::default();
    idle.set_topology(&spec.topology, 0);
    let mut spec = spec.clone().with_options(|options| options.ranks_min = None);
    let machine = std::mem::take(&mut spec.topology.cores);
    let (mut left, mut node_shares, mut picked) = (min_gang_shape(&spec)?, Vec::new(), Vec::new());
    for node in 0..request.nodes_min {
        let (ranks, count) =
            left.place_ranks(idle.free_count(), max_ranks_on_node(request, node as usize, left.rank_count()));
        if ranks == 0 {
            return None;
        }
        let may_use_any_core = request.exclusive || spec.cpu_map().is_some();
        let cores = idle.pick_free_cores(if may_use_any_core { idle.free_count() } else { count });
        node_shares.push(NodeShareSpec {
            node_share: node,
            node,
            ranks_max: Some(ranks),
            ..NodeShareSpec::whole_machine(&idle.sub_topology(&cores)?, None)
        });
        picked.push(cores);
    }
    let mut members = plan_gang_members(&spec, &node_shares)?;
    // Convert the node share's indices of cores, or of hardware threads, to the machine's core indices.
    for GangMember { placement, .. } in &mut members {
        let picked = picked[placement.node as usize].iter().copied();
        let is_by_thread = matches!(spec.bind(), dc_model::CpuBind::Thread | dc_model::CpuBind::Fixed(_));
        let units = |core: u32| {
            std::iter::repeat_n(core, if is_by_thread { machine[core as usize].cpus.len() } else { 1 })
        };
        let cores: Vec<u32> = picked.flat_map(units).collect();
        placement.cores.iter_mut().for_each(|unit| *unit = cores[*unit as usize]);
    }
    Some(members)
}
