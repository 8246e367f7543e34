//! How the ranks of an MPI program are launched.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum MpiFamily {
    OpenMpi = 1,
    /// MPICH and implementations that share its ABI (Intel MPI, MVAPICH); `mpiexec.hydra`.
    Mpich = 2,
    /// Launched by dc itself: MPICH and its relatives, whose ranks connect through PMI-1.
    Pmi = 3,
    /// Launched by dc itself, with PMIx as well as PMI-1: Open MPI, and programs whose MPI is unknown.
    Pmix = 4,
}

impl MpiFamily {
    /// The MPI families that are started by their own launcher rather than by dc.
    pub const WITH_LAUNCHER: [Self; 2] = [Self::OpenMpi, Self::Mpich];

    /// Whether dc launches the ranks itself, so that they may be on several nodes.
    #[must_use]
    pub fn is_native(self) -> bool {
        matches!(self, Self::Pmi | Self::Pmix)
    }

    /// The family's keyword on the command line.
    #[must_use]
    pub fn keyword(self) -> &'static str {
        match self {
            Self::OpenMpi => "openmpi",
            Self::Mpich => "mpich",
            Self::Pmi | Self::Pmix => "native",
        }
    }

    #[must_use]
    pub fn display_name(self) -> &'static str {
        match self {
            Self::OpenMpi => "Open MPI",
            Self::Mpich => "MPICH",
            Self::Pmi | Self::Pmix => "MPI",
        }
    }
}
