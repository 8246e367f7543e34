//! The cost of each cell of a domain, measured or else as given, for files and pictures.

use super::cost_directory;
use super::mesh::{MeshCostFile, scaled_costs, weights_in_mesh_order};
use super::times::SubtaskTimesFile;
use crate::process_env::ProcessEnv;
use dc_domain::file::DomainCoordinates;
use dc_domain::netcdf::NetCdfAttribute;
use dc_domain::{Domain, DomainSelection};
use dc_job::cost_field;
use dc_merge::npy::{self, NpyArrayHeader};
use dc_merge::{Dtype, NetCdfOutput};
use dc_model::cost::CostField;
use dc_model::job::{DomainIdentity, JobRecord};
use dc_spool::cost::CostDir;
use std::borrow::Cow;
use std::io::Write;

/// CICE reads the variable of this name, and adds its values in 32 bits.
const COST_VARIABLE: &str = "wght";
const COST_SUM_MAX: u64 = 1 << 30;

#[derive(Debug)]
pub(crate) struct CellCosts<'a> {
    domain: &'a Domain,
    /// The costs in the order of the user's file.
    pub costs: Cow<'a, Domain>,
    pub are_measured: bool,
}

impl<'a> CellCosts<'a> {
    /// With the measurements of the job's earlier runs, if there are any.
    pub(crate) fn load(record: &JobRecord, domain: &'a Domain, at: &ProcessEnv) -> Self {
        if domain.mesh_order().is_some() {
            return Self::of_mesh(record, domain, cost_directory(at).as_ref());
        }
        let times = SubtaskTimesFile::for_job(record, at)
            .and_then(|it| it.with_cells(record, Some(domain)).read().ok());
        let field = times.as_ref().and_then(|it| it.cost_field.as_ref());
        Self {
            are_measured: times.as_ref().is_some_and(|it| !it.runs.is_empty()),
            ..Self::of_grid(domain, field)
        }
    }

    pub(super) fn of_grid(domain: &'a Domain, field: Option<&CostField>) -> Self {
        let measured = field.and_then(|field| cost_field::weighted_domain(domain, Some(field)));
        let costs = match measured {
            Some(weighted) => Cow::Owned(weighted),
            None => Cow::Borrowed(domain),
        };
        Self { domain, costs, are_measured: true }
    }

    pub(super) fn of_mesh(record: &JobRecord, domain: &'a Domain, dir: Option<&CostDir>) -> Self {
        let factors =
            dir.and_then(|dir| MeshCostFile::for_job(dir, record, domain)?.read(domain.nx() as usize));
        let row = Domain::from_weights(
            domain.nx(),
            1,
            scaled_costs(&weights_in_mesh_order(domain), factors.as_deref()),
        );
        let costs = match row {
            Ok(row) => Cow::Owned(row),
            Err(_) => Cow::Borrowed(domain),
        };
        Self { domain, costs, are_measured: factors.is_some() }
    }

    /// Each cell's cost, divided by `unit` and rounded up.
    fn values(&self, unit: u64) -> impl Iterator<Item = u64> {
        let cells = (0..self.costs.ny()).flat_map(|y| (0..self.costs.nx()).map(move |x| (x, y)));
        cells.map(move |(x, y)| u64::from(self.costs.weight(x, y)).div_ceil(unit))
    }

    pub(super) fn write_npy(&self, out: &mut impl Write) -> std::io::Result<()> {
        let sides = [self.costs.ny(), self.costs.nx()].map(u64::from);
        let shape = sides[usize::from(self.domain.mesh_order().is_some())..].to_vec();
        out.write_all(
            &npy::encode(&NpyArrayHeader { dtype: Dtype::U2, shape }).map_err(std::io::Error::other)?,
        )?;
        let unit = self.values(1).fold(1, u64::max).div_ceil(u16::MAX.into());
        self.values(unit).try_for_each(|value| out.write_all(&(value as u16).to_le_bytes()))
    }

    /// A NetCDF file with the domain's coordinates. Prints what it lacks of them.
    pub(crate) fn to_netcdf(&self, identity: &DomainIdentity) -> Result<Vec<u8>, String> {
        let selection = DomainSelection::parse(&identity.selection).unwrap_or_default();
        let found = DomainCoordinates::for_output(&identity.file, &selection, self.domain)
            .map_err(|it| it.to_string())?;
        let name = vec![NetCdfAttribute::from_text("long_name", "relative cost")];
        let values = self.values(self.costs.cost().div_ceil(COST_SUM_MAX)).map(|value| value as f64);
        let encoded = NetCdfOutput::new(found.layout, found.source, Vec::new())
            .encode_field((COST_VARIABLE, name), values);
        let (bytes, note) = encoded.map_err(|error| error.to_string())?;
        note.iter().for_each(|note| crate::messages::print_message(&format!("the file of the cost: {note}")));
        Ok(bytes)
    }
}
