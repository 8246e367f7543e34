//! A plan in the formats of other programs: models, METIS, Open MPI and Slurm. A plan that the format cannot express is
//! refused, never changed.

mod binding;
mod mesh_partition;
mod metis;
mod mitgcm;
mod mom_layout;
mod mom_mask_table;

use super::cli::PlanFormat;
use super::prepare::PlannedJob;
use super::prepare::learned::CellCosts;
use super::prepare::plan::JobPlan;
use super::request::NewJobRequest;
use crate::console;
use crate::process_env::ProcessEnv;
use dc_domain::file::DomainCoordinates;
use dc_domain::{Domain, DomainSelection, MapDirection};
use dc_model::Topology;
use dc_model::job::{FileIdentity, JobRecord};
use dc_sys::files::escaped;
use std::io::{self, IsTerminal, Write};
use thiserror::Error;

/// Why a job's plan cannot be exported in the format that `--plan=FORMAT` asks for.
#[derive(Debug, Error)]
pub enum PlanExportError {
    #[error("--plan={format} is for one machine: leave -N out")]
    MultipleNodes { format: &'static str },
    /// A rank has no subtask.
    #[error(
        "--plan={format}: rank {rank} of {ranks} has no subtask in this plan, and the format needs one for each: give a \
         smaller -n, or --oversubscribe where this machine has too few cores"
    )]
    IdleRank { format: &'static str, rank: u32, ranks: u32 },
    /// A subtask has no rank.
    #[error(
        "--plan=metis: subtask {name} has 0 cells and so no rank, and the format needs one for each line"
    )]
    NoRank {
        /// The subtask's name, or else its number.
        name: String,
    },
    #[error("--plan={format}: with --bind none a rank has no CPUs of its own to write down")]
    Unbound { format: &'static str },
    /// A rank's subtasks run on different CPUs.
    #[error(
        "--plan={format}: rank {rank} runs on CPUs {first}, then on {then}, and the format binds it once: give as many \
         ranks as subtasks"
    )]
    RankChangesCpus { format: &'static str, rank: u32, first: String, then: String },
    /// Two ranks run one after another on the same core.
    #[error(
        "--plan={format}: ranks {first} and {second} run one after another on CPUs {cpus}, and the format starts all ranks \
         at once: give a smaller -n, or --oversubscribe"
    )]
    RanksShareCore { format: &'static str, first: u32, second: u32, cpus: String },
    /// A rank has several cores, which `map_cpu` cannot express.
    #[error(
        "--plan=map_cpu: rank {rank} has CPUs {cpus}, and the format names one a rank: --plan=rankfile has all"
    )]
    SeveralCores { rank: u32, cpus: String },
    /// A rank has only some hardware threads of a core, but the format names whole cores.
    #[error(
        "--plan=rankfile: rank {rank} has CPUs {cpus}, a part of a core, and the format names whole cores: --bind core gives \
         those, --plan=map_cpu names CPUs"
    )]
    PartOfCore { rank: u32, cpus: String },
    /// A mask table was requested without a grid.
    #[error("--plan=mom: a mask table needs a grid: give --domain FILE")]
    NoDomain,
    /// The domain's blocks do not form the regular layout of tiles that MOM needs.
    #[error(
        "--plan=mom: MOM has a regular layout, not blocks of equal cost: leave --split out, or give the tiles as --split \
         WxH"
    )]
    IrregularBlocks,
    /// MOM would cut the tiles to other sizes.
    #[error(
        "--plan=mom: of {cells} {axis} MOM makes {parts} parts of {smallest} to {largest}, not of {asked}: give a side that \
         divides {cells}, or leave --split out"
    )]
    UnevenTiles { axis: &'static str, cells: u32, parts: u32, smallest: u32, largest: u32, asked: u32 },
    /// The layout does not fit this number of ranks.
    #[error("--plan=mom: a layout of {nx},{ny} takes {least} to {most} ranks, not {ranks}: give such an -n")]
    RankCountMismatch { nx: u32, ny: u32, least: u32, most: u32, ranks: u32 },
    #[error(
        "--plan=mom: there is no layout for {ranks} ranks with tiles of {} cells a side: give a smaller -n",
        mom_layout::TILE_SIDE_MIN
    )]
    NoLayout { ranks: u32 },
    #[error(
        "--plan=mom takes at most {} ranks and {} cells",
        mom_layout::LAYOUT_RANKS_MAX,
        mom_layout::GRID_CELLS_MAX
    )]
    TooLarge,
    #[error("--plan={format}: the model divides the {cells} of its grid: give --domain FILE:{cells}")]
    OtherCells { format: &'static str, cells: &'static str },
    #[error("--plan={format}: {why}")]
    Refused { format: &'static str, why: String },
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// The parts of a job's plan that are needed to export it in another program's format.
struct PlanExport<'a> {
    record: &'a JobRecord,
    plan: &'a JobPlan,
    topology: &'a Topology,
    domain: Option<&'a Domain>,
    /// The file that the subtasks come from.
    source: Option<&'a FileIdentity>,
    job: &'a NewJobRequest,
}

/// Writes a job's plan to standard output in another program's format. A write error is returned as the inner error.
///
/// # Errors
/// If the format cannot express the plan. Nothing is then written.
pub(crate) fn export_plan(
    format: PlanFormat,
    job: &NewJobRequest,
    planned: &PlannedJob,
    at: &ProcessEnv,
) -> Result<io::Result<()>, PlanExportError> {
    let export = PlanExport {
        record: &planned.record,
        plan: &planned.plan,
        topology: &planned.machine.topology,
        domain: planned.domain.as_ref(),
        source: planned.source.as_ref(),
        job,
    };
    for (model, name) in
        [(PlanFormat::Mom, "mom"), (PlanFormat::Mitgcm, "mitgcm"), (PlanFormat::Cice, "cice")]
    {
        if format == model && export.has_turned_grid() {
            let why = "the model's rows run from south to north, and its columns from west to east, but the domain's \
                       coordinates do not: store it so, as by sortby and transpose in xarray";
            return Err(PlanExportError::Refused { format: name, why: why.to_owned() });
        }
    }
    let mut out = console::RawStdout::buffered();
    let written = match format {
        PlanFormat::Metis => metis::write_partition(&export, &mut out),
        PlanFormat::Mom => mom_mask_table::write_mask_table(&export, &mut out),
        PlanFormat::Mitgcm => mitgcm::write_blank_list(&export, &mut out),
        PlanFormat::Cice => write_cice_weights(&export, at, &mut out),
        PlanFormat::Openfoam => mesh_partition::write_openfoam(&export, &mut out),
        PlanFormat::Schism => mesh_partition::write_schism(&export, &mut out),
        PlanFormat::Adcirc => mesh_partition::write_adcirc(&export, &mut out),
        PlanFormat::Rankfile => binding::write_rankfile(&export, &mut out),
        PlanFormat::MapCpu => binding::write_map_cpu(&export, &mut out),
    };
    match written.and_then(|()| Ok(out.flush()?)) {
        Err(PlanExportError::Write(error)) => Ok(Err(error)),
        other => other.map(Ok),
    }
}

/// CICE's `distribution_wght_file`: the cost of each cell.
fn write_cice_weights(
    export: &PlanExport<'_>,
    at: &ProcessEnv,
    out: &mut impl Write,
) -> Result<(), PlanExportError> {
    let refused = |why: String| PlanExportError::Refused { format: "cice", why };
    let found = export.grid().zip(export.record.domain.as_ref());
    let (domain, identity) =
        found.ok_or_else(|| refused("the cost needs a grid: give --domain FILE".to_owned()))?;
    if io::stdout().is_terminal() {
        return Err(refused("the output is a NetCDF file: add >FILE.nc".to_owned()));
    }
    Ok(out.write_all(&CellCosts::load(export.record, domain, at).to_netcdf(identity).map_err(refused)?)?)
}

impl PlanExport<'_> {
    fn grid(&self) -> Option<&Domain> {
        self.domain.filter(|domain| domain.mesh_order().is_none())
    }

    /// Whether the coordinates say that x is the first axis, or that an axis runs backwards.
    fn has_turned_grid(&self) -> bool {
        let axes = self.grid().zip(self.record.domain.as_ref()).and_then(|(domain, identity)| {
            let selection = DomainSelection::parse(&identity.selection).unwrap_or_default();
            DomainCoordinates::read(&identity.file.path, &selection, domain, false).ok()?.axes().ok()
        });
        axes.into_iter().flatten().zip([MapDirection::Y, MapDirection::X]).any(|(axis, wanted)| {
            axis.direction.is_some_and(|it| {
                it != wanted || axis.numbers.len() > 1 && axis.numbers.is_sorted_by(|a, b| a > b)
            })
        })
    }

    /// Returns a comment line with the path and hash of the file that the subtasks come from, so that a stale export is
    /// noticed.
    fn source_comment(&self) -> String {
        match self.source {
            Some(source) => format!("# of {}, XXH3-128 {}\n", escaped(&source.path), source.hash),
            None => String::new(),
        }
    }
}
