//! The kinds of input of `--map`. A piece is read again after a failure, so what comes from a pipe is stored.

use super::store::StoredObject;
use dc_spool::layout::MAP_DIR;
use dc_sys::files::shared;
use dc_sys::hash::identify_file;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, IsTerminal, Seek};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The beginnings of addresses that `fetch` in stages.sh knows.
const URL_PREFIXES: [&str; 9] =
    ["http://", "https://", "ftp://", "ftps://", "sftp://", "file://", "s3://", "gs://", "rclone:"];

pub(super) enum MapInput {
    File(Metadata),
    Pipe { file: File, bytes: u64, hash: String },
    Object(StoredObject),
    Url,
    OnOtherNodes,
}

/// Makes a file in TMPDIR that goes when it is closed.
pub(super) fn unnamed_file() -> io::Result<File> {
    let (path, file) =
        shared::create_unforeseen(&std::env::temp_dir().join("dc-map"), shared::new_private_file)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// Whether a name means another file in a rank.
fn is_of_this_process(path: &Path) -> bool {
    ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|prefix| path.starts_with(prefix))
}

pub(super) fn is_pipe(name: &Path, cwd: &Path) -> bool {
    let path = cwd.join(name);
    name.as_os_str() == "-"
        || is_of_this_process(&path)
        || matches!(path.metadata(), Ok(meta) if !meta.is_file())
}

impl MapInput {
    /// Reads a pipe to its end.
    pub(crate) fn find(name: &Path, cwd: &Path, may_be_on_other_nodes: bool) -> io::Result<Self> {
        let (path, text) = (cwd.join(name), name.as_os_str().as_bytes());
        if text == b"-" {
            return Self::store(std::io::stdin().as_fd().try_clone_to_owned()?.into());
        }
        let is_own = is_of_this_process(&path);
        match path.metadata() {
            Ok(meta) if meta.is_dir() => {
                Err(io::Error::other("it is a directory; name its files, as in DIR/*"))
            }
            Ok(meta) if meta.is_file() && !is_own => File::open(path).map(|_| Self::File(meta)),
            Ok(_) => Self::store(File::open(path)?),
            Err(_) if URL_PREFIXES.iter().any(|it| text.starts_with(it.as_bytes())) => Ok(Self::Url),
            Err(_) if text.starts_with(b"-") => {
                Err(io::Error::other("no such file; options stand before the files"))
            }
            Err(error) if error.kind() == ErrorKind::NotFound && may_be_on_other_nodes && !is_own => {
                Ok(Self::OnOtherNodes)
            }
            Err(error) => Err(error),
        }
    }

    fn store(mut pipe: File) -> io::Result<Self> {
        if pipe.is_terminal() {
            return Err(io::Error::other("it is a terminal: pipe the input, or name files"));
        }
        dc_sys::files::refuse_endless_device(&pipe)?;
        let in_temporary =
            |error: io::Error| io::Error::other(format!("{error}, while it is copied into TMPDIR"));
        let mut file = unnamed_file().map_err(in_temporary)?;
        let bytes = io::copy(&mut pipe, &mut file).map_err(in_temporary)?;
        let identity = identify_file(format!("/proc/self/fd/{}", file.as_raw_fd()).as_ref())
            .map_err(io::Error::other)?;
        file.rewind()?;
        Ok(Self::Pipe { file, bytes, hash: identity.hash.to_string() })
    }

    pub(crate) fn known_bytes(&self) -> u64 {
        match self {
            Self::File(meta) => meta.len(),
            Self::Pipe { bytes, .. } => *bytes,
            Self::Object(object) => object.size.max(0).cast_unsigned(),
            Self::Url | Self::OnOtherNodes => 0,
        }
    }
}

fn cluster_mark(job_directory: &Path) -> PathBuf {
    job_directory.join(MAP_DIR).join("on-cluster")
}

/// Marks a job's directory as one that a cluster's nodes share, so that `--resume` goes there again.
pub(crate) fn mark_as_shared(job_directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(job_directory.join(MAP_DIR))
        .and_then(|()| std::fs::write(cluster_mark(job_directory), ""))
}

pub(crate) fn is_marked_as_shared(job_directory: &Path) -> bool {
    cluster_mark(job_directory).exists()
}

/// The path of a stored pipe below the job's directory.
pub(crate) fn piped_input_name(number: usize) -> PathBuf {
    Path::new(MAP_DIR).join(format!("input-{number}"))
}

pub(crate) fn store_piped_inputs(job_directory: &Path, inputs: &[File]) -> io::Result<()> {
    let store = |(number, mut input): (usize, &File)| {
        let directory = job_directory.join(MAP_DIR);
        std::fs::create_dir_all(&directory)?;
        let mut copy = File::create_new(job_directory.join(piped_input_name(number)))?;
        input.rewind()?;
        io::copy(&mut input, &mut copy)?;
        [copy, File::open(directory)?, File::open(job_directory)?].iter().try_for_each(File::sync_all)
    };
    inputs.iter().enumerate().try_for_each(store)
}
