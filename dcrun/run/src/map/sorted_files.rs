//! The sorted output of a job's mappers, in a shared directory or on the mappers' own nodes.

use dc_client::log::MapperOutputs;
use dc_client::{SchedulerAddressSource, SchedulerTarget};
use dc_model::{JobUuid, SubtaskId};
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub(super) enum SortedFiles {
    Shared(PathBuf),
    OnNodes(Box<RefCell<MapperOutputs>>),
}

impl SortedFiles {
    /// Asks the scheduler at this address where the mappers of this rank's job have run.
    pub fn on_nodes(directory: &Path, address: &str, reducer: SubtaskId) -> io::Result<Self> {
        let variable = |name: &str| std::env::var_os(name);
        let mut user_dirs = dc_config::UserDirs::from_environment();
        // The submitting host may have a dc.toml that this one lacks.
        user_dirs.config_override.take_if(|path| !path.exists());
        let target = SchedulerTarget::find(
            SchedulerAddressSource::FromOption(address),
            &user_dirs,
            variable,
            directory,
        );
        let job = JobUuid::parse(&std::env::var("DC_JOB_UUID").unwrap_or_default());
        let (Some(target), Some(job)) = (target.map_err(io::Error::other)?, job) else {
            return Err(io::Error::other("this is no rank of a job"));
        };
        let outputs = MapperOutputs::open(&target, job, reducer, directory).map_err(io::Error::other)?;
        Ok(Self::OnNodes(Box::new(RefCell::new(outputs))))
    }

    pub fn length(&self, mapper: SubtaskId) -> io::Result<u64> {
        match self {
            Self::Shared(directory) => Ok(open_shared(directory, mapper)?.metadata()?.len()),
            Self::OnNodes(outputs) => {
                Ok(outputs.borrow_mut().read(mapper, 0, 0).map_err(io::Error::other)?.file_bytes)
            }
        }
    }

    pub fn reader(&self, mapper: SubtaskId, range: Range<u64>) -> SortedRange<'_> {
        SortedRange { files: self, mapper, range }
    }

    fn read_at(&self, mapper: SubtaskId, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match self {
            Self::Shared(directory) => open_shared(directory, mapper)?.read_at(buffer, offset),
            Self::OnNodes(outputs) => {
                let piece = outputs
                    .borrow_mut()
                    .read(mapper, offset, buffer.len() as u32)
                    .map_err(io::Error::other)?;
                piece.bytes.as_slice().read(buffer)
            }
        }
    }
}

fn open_shared(directory: &Path, mapper: SubtaskId) -> io::Result<File> {
    let path = directory.join(format!("sorted-{mapper}"));
    File::open(&path)
        .map_err(|error| io::Error::other(format!("{}: {error}; start the job anew", path.display())))
}

/// Reads a part of one mapper's file. It keeps no file open, so that any number of them can be merged.
pub(super) struct SortedRange<'a> {
    files: &'a SortedFiles,
    mapper: SubtaskId,
    range: Range<u64>,
}

impl Read for SortedRange<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.range.end.saturating_sub(self.range.start).min(buffer.len() as u64) as usize;
        if wanted == 0 {
            return Ok(0);
        }
        let count = self.files.read_at(self.mapper, &mut buffer[..wanted], self.range.start)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.range.start += count as u64;
        Ok(count)
    }
}

impl Seek for SortedRange<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.range.start = super::records::position_after(to, self.range.start)?;
        Ok(self.range.start)
    }
}
