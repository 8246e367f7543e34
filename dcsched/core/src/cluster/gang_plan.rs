//! Plans the placement of a gang on idle nodes that all have one machine's topology.

use super::cores::Cores;
use crate::auto_cores::ranks_on_node;
use crate::job::{JobSpec, Member, PartSpec, gang_members, gang_spread};
use dc_model::cluster::NodeWants;

/// Where the scheduler would put the gang's maximum number of ranks on its minimum number of nodes; `None` if they do
/// not fit.
#[must_use]
pub fn plan_gang(spec: &JobSpec, wants: &NodeWants) -> Option<Vec<Member>> {
    let mut idle = Cores::default();
    idle.set_topology(&spec.topology, 0);
    let mut spec = spec.clone().with(|options| options.ranks_min = None);
    let machine = std::mem::take(&mut spec.topology.cores);
    let (mut left, mut parts, mut picked) = (gang_spread(&spec)?, Vec::new(), Vec::new());
    for node in 0..wants.nodes_min {
        let (ranks, count) = left.seat(idle.free(), ranks_on_node(wants, node as usize, left.count()));
        let cores = (ranks > 0).then(|| idle.pick(if wants.exclusive { idle.free() } else { count }))?;
        parts.push(PartSpec {
            part: node,
            node,
            ranks_max: Some(ranks),
            ..PartSpec::machine(&idle.part(&cores)?, None)
        });
        picked.push(cores);
    }
    let mut members = gang_members(&spec, &parts)?;
    // Convert the node share's indices of cores, or of hardware threads, to the machine's core indices.
    for Member { placement, .. } in &mut members {
        let picked = picked[placement.node as usize].iter().copied();
        let is_by_thread = matches!(spec.bind(), dc_model::Bind::Thread | dc_model::Bind::Fixed(_));
        let units = |core: u32| {
            std::iter::repeat_n(core, if is_by_thread { machine[core as usize].cpus.len() } else { 1 })
        };
        let cores: Vec<u32> = picked.flat_map(units).collect();
        placement.cores.iter_mut().for_each(|unit| *unit = cores[*unit as usize]);
    }
    Some(members)
}
