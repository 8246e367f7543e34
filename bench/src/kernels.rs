//! The kernels that the figures are measured with: subcommands of this program.

pub mod answer;
pub mod cut;
pub mod decisions;
pub mod note;
pub mod print;
pub mod sleep;
pub mod step;
