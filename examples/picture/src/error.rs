//! The errors of dc-picture, one line each.

use dc_domain::DomainError;
use dc_merge::npy::NpyError;
use dc_merge::{FillValueError, IndexCheckError};
use dc_sys::files::{FileError, escaped};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why there is no picture, or the check failed.
#[derive(Debug, Error)]
pub enum PictureError {
    #[error("nothing to do: give a picture to write, --report or --check-index")]
    NothingToDo,
    #[error("cannot open {}: {source}", escaped(.path))]
    Open { path: PathBuf, source: std::io::Error },
    #[error("{} {source}", escaped(.path))]
    Npy { path: PathBuf, source: NpyError },
    #[error("{} {source}", escaped(.path))]
    Check { path: PathBuf, source: IndexCheckError },
    #[error("{}: {source}", escaped(.path))]
    Mask { path: PathBuf, source: DomainError },
    #[error(transparent)]
    Fill(#[from] FillValueError),
    #[error("{} has no value anywhere: there is nothing to draw", escaped(.0))]
    NoValues(PathBuf),
    #[error("a picture of {width} x {height} pixels is larger than a PNG can be: choose a smaller --scale")]
    TooLarge { width: u64, height: u64 },
    #[error(transparent)]
    Write(#[from] FileError),
    #[error("cannot encode the picture: {0}")]
    Encode(#[from] png::EncodingError),
}

impl PictureError {
    pub fn npy(path: &Path) -> impl FnOnce(NpyError) -> Self + '_ {
        move |source| Self::Npy { path: path.to_owned(), source }
    }
}
