//! The measured cost of a mesh's cells. It is stored as a cost field of one row, in the order of the mesh.

use super::times::name_of;
use super::{MEAN_SUBTASK_NS_MIN, now_unix_s};
use dc_client::report::SubtaskTiming;
use dc_domain::mesh::MeshOrigin;
use dc_domain::{CellInterpretation, Domain, file};
use dc_job::cost_field::{PartTime, fit_mesh_factors};
use dc_model::cost::{CostField, KernelMeasurements};
use dc_model::job::{ContentHash, JobRecord};
use dc_spool::cost::{CostDir, CostStoreError};

/// The file with the factors on the weights of a mesh's cells, for one command line.
pub(crate) struct MeshCostFile<'a> {
    dir: &'a CostDir,
    origin: &'a MeshOrigin,
    name: ContentHash,
}

impl<'a> MeshCostFile<'a> {
    pub(crate) fn new<'w>(
        dir: &'a CostDir,
        origin: &'a MeshOrigin,
        argv: impl Iterator<Item = &'w [u8]>,
    ) -> Self {
        let mut key = format!("mesh\0{}\0{}", origin.hash, origin.selection).into_bytes();
        argv.for_each(|word| key.extend([b"\0", word].concat()));
        Self { dir, origin, name: name_of(&key) }
    }

    pub(crate) fn for_job(dir: &'a CostDir, record: &JobRecord, domain: &'a Domain) -> Option<Self> {
        Some(Self::new(dir, domain.mesh_origin()?, record.argv.iter().map(Vec::as_slice)))
    }

    /// The factor of each of the mesh's `cells`; `None` if nothing was measured.
    pub(crate) fn read(&self, cells: usize) -> Option<Vec<u16>> {
        Some(self.dir.read_times(self.name).ok()??.cost_field?.values).filter(|all| all.len() == cells)
    }

    /// Corrects the factors by a run, unless that was too short or the mesh has changed.
    pub(crate) fn add_run(
        &self,
        record: &JobRecord,
        domain: &Domain,
        took: &[SubtaskTiming],
    ) -> Result<(), CostStoreError> {
        let part = |it: &SubtaskTiming| {
            let subtask = record.subtasks.get(it.subtask)?;
            let cells =
                subtask.block.map(|block| (block.x0..block.x1).map(|x| domain.cell_index(x, 0) as u32))?;
            Some((cells.collect(), it.ns.saturating_mul(subtask.cores.max(1).into())))
        };
        let parts: Vec<PartTime> = took.iter().filter_map(part).collect();
        let is_significant =
            parts.iter().map(|(_, ns)| ns / parts.len() as u64).sum::<u64>() >= MEAN_SUBTASK_NS_MIN;
        if !is_significant {
            return Ok(());
        }
        let read =
            file::read_mesh(&self.origin.path, None, CellInterpretation::Mask, &self.origin.selection());
        let mut mesh = match read {
            Ok(Some(mesh)) if mesh.weights.len() == domain.nx() as usize => mesh,
            _ => return Ok(()),
        };
        mesh.weights = weights_in_mesh_order(domain);
        let before = self.read(mesh.weights.len()).unwrap_or_else(|| vec![1; mesh.weights.len()]);
        let field = CostField {
            tile_size: (1, 1),
            columns: domain.nx(),
            values: fit_mesh_factors(&mesh, &before, &parts),
        };
        let times = KernelMeasurements {
            cost_field: Some(field),
            last_run_end_s: now_unix_s(),
            ..Default::default()
        };
        self.dir.write_times(self.name, &times)
    }
}

pub(super) fn weights_in_mesh_order(domain: &Domain) -> Vec<u32> {
    let mut weights = vec![0; domain.nx() as usize];
    (0..domain.nx()).for_each(|x| weights[domain.cell_index(x, 0) as usize] = domain.weight(x, 0));
    weights
}

/// Multiplies weights by their factors, if there are any, and scales them to 16 bits. The same cells are effective.
pub(crate) fn scaled_costs(weights: &[u32], factors: Option<&[u16]>) -> Vec<u16> {
    let cost = |at: usize| match factors {
        Some(factors) => u64::from(weights[at]) * u64::from(factors[at]),
        None => u64::from(weights[at]),
    };
    let unit = (0..weights.len()).map(cost).fold(1, u64::max).div_ceil(u16::MAX.into());
    (0..weights.len()).map(|at| cost(at).div_ceil(unit) as u16).collect()
}
