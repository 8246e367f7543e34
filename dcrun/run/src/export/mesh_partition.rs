//! The partition of a mesh, as OpenFOAM, SCHISM and ADCIRC read it.

use super::metis::mesh_ranks;
use super::{PlanExport, PlanExportError};
use dc_domain::mesh::NODES_VARIABLE;
use std::io::Write;

const OPENFOAM_HEADER: &str = "FoamFile
{
    version 2.0;
    format ascii;
    class labelList;
    location \"constant\";
    object cellDecomposition;
}";

/// The `dataFile` of OpenFOAM's method `manual`: each cell's processor.
pub(crate) fn write_openfoam(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    let ranks = mesh_ranks(export, "openfoam")?;
    writeln!(out, "{OPENFOAM_HEADER}\n\n{}\n(", ranks.len())?;
    ranks.iter().try_for_each(|rank| writeln!(out, "{rank}"))?;
    Ok(writeln!(out, ")")?)
}

/// SCHISM's `partition.prop`: each element's number from 1, and its rank from 0.
pub(crate) fn write_schism(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    if selected_variable(export).as_deref() == Some(NODES_VARIABLE) {
        return Err(PlanExportError::OtherCells { format: "schism", cells: "elements" });
    }
    Ok((1..)
        .zip(mesh_ranks(export, "schism")?)
        .try_for_each(|(element, rank)| writeln!(out, "{element} {rank}"))?)
}

/// ADCIRC's `partmesh.txt`: each node's subdomain, from 1.
pub(crate) fn write_adcirc(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    if selected_variable(export).as_deref() == Some("elements") {
        return Err(PlanExportError::OtherCells { format: "adcirc", cells: NODES_VARIABLE });
    }
    Ok(mesh_ranks(export, "adcirc")?.iter().try_for_each(|rank| writeln!(out, "{}", rank + 1))?)
}

fn selected_variable(export: &PlanExport<'_>) -> Option<String> {
    export.domain?.mesh_origin()?.selection().variable
}
