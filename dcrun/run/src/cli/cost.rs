//! The options about measured cost and the shape of blocks.

use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug, Default)]
pub struct CostOptions {
    /// The most cells of a block's rectangle, effective or not
    #[arg(long, value_name = "CELLS", allow_negative_numbers = true, help_heading = "Work")]
    pub(crate) max_area: Option<String>,

    /// Make each part of a mesh one connected piece
    #[arg(long, help_heading = "Work")]
    pub(crate) contiguous: bool,

    /// The facets of the grid for --plan=mitgcm
    #[arg(long, value_name = "WxH,...", requires = "plan", help_heading = "Placement")]
    pub(crate) facets: Option<String>,

    /// Measure each rank's time outside MPI, for the true balance
    #[arg(long, help_heading = "Work")]
    pub(crate) mpi_time: bool,

    /// Divide an MPI job's subtasks anew among its ranks at a checkpoint, when that saves time
    #[arg(long, help_heading = "Work")]
    pub(crate) rebalance: bool,

    /// Write the measured cost: for --domain weights:FILE, or for --weights
    #[arg(long, value_name = "FILE", help_heading = "Work")]
    pub(crate) save_cost: Option<PathBuf>,

    /// Draw the blocks of a plan on the map
    #[arg(long, value_name = "FILE.png", requires = "plan", help_heading = "Placement")]
    pub(crate) picture: Option<PathBuf>,
}
