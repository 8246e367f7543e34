//! Errors that end dcrun before a job runs, with their exit statuses.

use crate::export::PlanExportError;
use crate::launcher_options::LauncherOptionError;
use crate::naming::NamingError;
use crate::prepare::JobSetupError;
use crate::process_env::NoWorkingDirectory;
use crate::request::RequestError;
use crate::script_step::skip::SkipError;
use dc_client::ClusterError;
use dc_model::exit;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum DcrunError {
    /// A syntax error in the command line, or a request for help or version.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// An unsupported option of mpirun, mpiexec or srun.
    #[error(transparent)]
    Launcher(#[from] LauncherOptionError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The plan cannot be expressed in the requested export format.
    #[error(transparent)]
    Export(#[from] PlanExportError),
    /// The job cannot be set up.
    #[error(transparent)]
    Setup(#[from] JobSetupError),
    #[error(transparent)]
    Directory(#[from] NoWorkingDirectory),
    #[error(transparent)]
    Skip(#[from] SkipError),
    #[error(transparent)]
    Naming(#[from] NamingError),
    #[error(transparent)]
    Rerun(#[from] crate::rerun::RerunError),
}

impl DcrunError {
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Launcher(_) | Self::Request(_) | Self::Export(_) | Self::Skip(_) => {
                exit::DC_ERROR
            }
            Self::Cluster(error) | Self::Naming(NamingError::Cluster(error)) => error.exit_status(),
            Self::Naming(_) | Self::Directory(_) => exit::DC_ERROR,
            Self::Setup(error) => error.exit_status(),
            Self::Rerun(error) => error.exit_status(),
        }
    }
}
