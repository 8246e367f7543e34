//! Why a call about named arrays ends the program.

use dc_spool::kernel::KernelError;
use dc_sys::files::escaped;
use std::path::{Path, PathBuf};
use thiserror::Error;

#[derive(Debug, Error)]
pub enum ArrayError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error(transparent)]
    Spool(#[from] dc_sys::files::FileError),
    #[error(transparent)]
    Record(#[from] dc_spool::record_file::RecordFileError),
    #[error(transparent)]
    Result(#[from] dc_spool::result::ResultWriteError),
    #[error("cannot use {}: {source}", escaped(path))]
    File { path: PathBuf, source: std::io::Error },
    #[error("{} is damaged, or was written by a later release", escaped(.0))]
    Damaged(PathBuf),
    #[error("not all nodes can write into {}: make it on a file system that they share", escaped(.0))]
    NotShared(PathBuf),
    #[error("{0}: see dcarrays(3)")]
    Argument(&'static str),
    #[error("call dc_start first")]
    NotStarted,
    #[error("call dc_state first")]
    NoState,
    #[error("--start-from needs dc_state, and --save-state needs dc_finish: call it before the kernel ends")]
    ChainIgnored,
    #[error(
        "an earlier program of this job has declared its state, and a restart would mix the two: give each a dcrun of its own"
    )]
    SecondProgram,
    #[error("call it only once")]
    CalledTwice,
    #[error("an exchange has begun: call dc_exchange_end first")]
    OpenExchange,
    #[error(
        "the ranks of this communicator do not have each cell once: start them with dcrun --domain FILE, as an MPI job"
    )]
    NotWholeDomain,
    #[error(
        "the kernel has a halo of {0} on a mesh, and no periodic axis is possible there: give dcrun --halo {0}"
    )]
    MeshHalo(u16),
    #[error("dcrun's --halo and --periodic differ from the kernel's: leave them out")]
    OtherHalo,
    #[error(
        "the kernel takes one block for each rank, and would not get the {0} tiles of --split: give -n {0} without --rebalance, or leave out --split"
    )]
    OtherBlocksThanTiles(usize),
    #[error("the ranks differ in {0}: make that the same in all")]
    RanksDiffer(String),
    #[error("{0:?} is no name: use a letter, followed by at most 63 letters, digits and _")]
    Name(String),
    #[error("{0:?} is not the name of an array in each block of this rank: call dc_array first")]
    Unknown(String),
    #[error("{0} is given twice: give each name once")]
    Repeated(String),
    #[error(
        "{name} has {values} values, and one level of the block with its halo has {of_level}: give a multiple of that"
    )]
    Size { name: String, values: u64, of_level: u64 },
    #[error("{0} was named before with another type or shape: choose another name")]
    Reshaped(String),
    #[error(
        "{} holds {saved}, and this kernel has {declared}: use the kernel and arguments that wrote it",
        escaped(path)
    )]
    OtherState { path: PathBuf, saved: String, declared: String },
    #[error("{} was written for other effective cells: give the domain of that run", escaped(.0))]
    OtherDomain(PathBuf),
    #[error("{} was written for other coordinates, or another order of them: give the domain of that run", escaped(.0))]
    OtherCoordinates(PathBuf),
    #[error(
        "the state would be saved as step {0}, before the last: report the step at which the model ends with dc_step(step, step)"
    )]
    UnreportedStep(u64),
    #[error(transparent)]
    SaveState(#[from] dc_spool::pending_state::SaveStateError),
    #[error("the checkpoint {} has no named arrays: use the kernel that wrote it", escaped(.0))]
    NotByCell(PathBuf),
    #[error(
        "step {step} does not follow step {before}: count steps upwards, from what dc_state has returned"
    )]
    StepOrder { step: u64, before: u64 },
    #[error(
        "dc_step has ended step {0}, and a restart could miss its snapshot: call dc_snapshot before dc_step, in a new job"
    )]
    LateSnapshot(u64),
    #[error(
        "{source}: restore the file; or, for a result without the snapshots of steps {first} to {last}, resume after touch {}",
        escaped(mark)
    )]
    LostSnapshots { source: Box<ArrayError>, first: u64, last: u64, mark: PathBuf },
    #[error("earlier snapshots have other arrays: give the same names each time")]
    OtherSnapshot,
}

impl ArrayError {
    pub fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }
}
