//! Errors that end dcrun before a job runs, with their exit statuses.

use crate::export::PlanExportError;
use crate::launcher_options::LauncherOptionError;
use crate::naming::NamingError;
use crate::prepare::JobSetupError;
use crate::request::RequestError;
use crate::script_step::skip::SkipError;
use dc_client::ClusterError;
use dc_model::exit;
use std::ffi::OsStr;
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
            Self::Naming(_) => exit::DC_ERROR,
            Self::Setup(error) => error.exit_status(),
            Self::Rerun(error) => error.exit_status(),
        }
    }
}

/// The environment variable whose value replaces the exit status of dc's own errors.
pub(crate) const EXIT_ERROR_VAR: &str = "DC_EXIT_ERROR";

/// Parses the value of [`EXIT_ERROR_VAR`], which must be a nonzero exit status.
#[must_use]
pub(crate) fn parse_exit_error(value: &OsStr) -> Option<u8> {
    value.to_str()?.parse().ok().filter(|status| *status > 0)
}

/// Returns dcrun's exit status, with 125 replaced by the value of [`EXIT_ERROR_VAR`].
#[must_use]
pub fn map_exit_status(status: u8) -> u8 {
    if status != exit::DC_ERROR {
        return status;
    }
    std::env::var_os(EXIT_ERROR_VAR).and_then(|value| parse_exit_error(&value)).unwrap_or(status)
}
