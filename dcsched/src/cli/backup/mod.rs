//! `dcsched backup`: copies a scheduler's files into a temporary directory, verifies them there, and writes them as an
//! archive. The scheduler may be running, and is not contacted.

pub(super) mod archive;
pub(super) mod restore;
pub(super) mod unpack;
pub(super) mod upload;
pub(super) mod verify;

use super::state_paths::{StatePathArgs, StatePaths};
use super::{CliError, print_notice};
use archive::{ACCOUNTING_DB_FILE, CONFIG_FILE, KEY_FILE, PEERS_FILE, TOKENS_FILE};
use dc_model::exit;
use dc_sys::files::{AtomicFile, FileError, FileOp, OpenDir, RealDisk, escaped};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::stat::{Mode, fchmod, umask};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use verify::{VerifiedState, verify_state};

#[derive(clap::Args, Debug)]
pub struct BackupArgs {
    #[command(flatten)]
    place: StatePathArgs,
    /// Then send the archive where [backup] of dc.toml says, if it names a destination
    #[arg(long, conflicts_with = "state")]
    send: bool,
    /// The archive to write; - is standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub fn run(args: &BackupArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    set_umask_and_block_sigxfsz()?;
    // Root stays root: the archive may go where the scheduler's user cannot write.
    let place = args.place.resolve()?;
    let target = create_archive_file(&args.file, &place)?;
    if args.send && target.is_none() {
        return Err(CliError::message("--send needs a file for the archive, not standard output"));
    }
    let staging_dir = tempfile::Builder::new().prefix("dcsched-backup-").tempdir();
    let staging_dir = staging_dir
        .map_err(|error| CliError::message(format!("no temporary directory: {error}; set TMPDIR")))?;
    let taken_s = unix_time(SystemTime::now()).as_secs();
    let names = copy_to_staging(&place, staging_dir.path())?;
    let VerifiedState { store, last_job, .. } = verify_state(&StatePaths::in_dir(staging_dir.path()))
        .map_err(|why| {
            CliError::message(format!("the copy of {} is not usable: {why}", escaped(&place.state)))
        })?;
    match target {
        None => archive::write(out, taken_s, staging_dir.path(), &names)?,
        Some(mut file) => {
            archive::write(&mut file, taken_s, staging_dir.path(), &names)
                .map_err(|error| FileError::io(FileOp::Write, &args.file, error))?;
            archive::read(File::from(file.open_for_reading()?.into_fd()), |_, _| Ok(())).map_err(|_| {
                CliError::message(format!(
                    "{} cannot be read back as it was written: check its disk",
                    escaped(&args.file)
                ))
            })?;
            file.commit_target()?;
            let destination = place.backup.as_ref().filter(|_| args.send);
            if let Some(destination) = destination {
                let name =
                    format!("{}-{}.tar", nix::unistd::gethostname()?.to_string_lossy(), store.cluster());
                let archive =
                    File::open(&args.file).map_err(|error| FileError::io(FileOp::Open, &args.file, error))?;
                upload::upload_archive(destination, archive, &name)?;
                print_notice(&format!("the archive was sent as {}", escaped(&name)));
            }
            // Where dc.toml names a destination, only a backup that has arrived there counts.
            if destination == place.backup.as_ref()
                && let Err(error) = dcsched::host_status::record_backup_time(&place.state, taken_s)
            {
                print_notice(&format!("the scheduler will not know of this backup: {error}"));
            }
        }
    }
    print_notice(&format!(
        "cluster {} is backed up to job {last_job}; keep the archive secret",
        store.cluster()
    ));
    Ok(exit::OK)
}

/// Sets a umask that makes new files private, and blocks SIGXFSZ: exceeding the file size limit is then a write error,
/// so that partial files are removed.
pub fn set_umask_and_block_sigxfsz() -> Result<(), CliError> {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    Ok(SigSet::from(Signal::SIGXFSZ).thread_block()?)
}

pub fn unix_time(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Creates the archive file. Returns `None` for standard output.
fn create_archive_file(path: &Path, place: &StatePaths) -> Result<Option<AtomicFile>, CliError> {
    if path == Path::new("-") {
        if io::stdout().is_terminal() {
            return Err(CliError::message("standard output is a terminal: redirect it, or name a file"));
        }
        return Ok(None);
    }
    let real = Path::new(".").join(AtomicFile::resolve_symlinks(path)?);
    let dir = real.parent().and_then(|dir| dir.canonicalize().ok());
    if let Some(dir) = dir
        && let Ok(state) = place.state.canonicalize()
        && dir.starts_with(state)
    {
        return Err(CliError::message(format!(
            "{} is in the state directory: name a file elsewhere",
            escaped(path)
        )));
    }
    let file = AtomicFile::for_target(path)?;
    // The archive would otherwise inherit the mode of the file that it replaces.
    fchmod(file.open_for_reading()?, Mode::S_IRUSR | Mode::S_IWUSR)
        .map_err(|errno| FileError::os(FileOp::Mode, path, errno))?;
    Ok(Some(file))
}

/// Copies all files of a backup to `staging_dir`, and returns their relative names.
fn copy_to_staging(place: &StatePaths, staging_dir: &Path) -> Result<Vec<String>, CliError> {
    let dir = OpenDir::open(staging_dir)?;
    dcsched_store::copy_state_dir(&place.state, &dir)?;
    // Copied after the journal, so that the database has every job that the journal records as written.
    if exists(&place.accounting_db)? {
        dcsched_accounting::backup::copy_database(
            &place.accounting_db,
            &staging_dir.join(ACCOUNTING_DB_FILE),
        )
        .map_err(|error| {
            let from = escaped(&place.accounting_db);
            let to = escaped(staging_dir);
            CliError::message(format!(
                "cannot copy {from} to {to}: {error}; check that file, and the space in TMPDIR"
            ))
        })?;
    }
    let mut names = list_file_names(&dir)?;
    let mut files =
        vec![(PEERS_FILE.to_owned(), place.peers.clone()), (KEY_FILE.to_owned(), place.key.clone())];
    files.push((TOKENS_FILE.to_owned(), place.tokens.clone()));
    files.extend(
        generated_key_names(&place.state)?.into_iter().map(|name| (name.clone(), place.state.join(name))),
    );
    if let Some(config) = &place.config {
        files.push((CONFIG_FILE.to_owned(), AtomicFile::resolve_symlinks(config)?));
    }
    for (name, path) in files {
        if exists(&path)? {
            copy_file(&path, &staging_dir.join(&name))?;
            names.push(name);
        }
    }
    Ok(names)
}

/// Lists the relative paths at which `init --nodes` would have created keys.
fn generated_key_names(state: &Path) -> Result<Vec<String>, FileError> {
    let nodes = match OpenDir::open(state)?.subdir("nodes") {
        Err(error) if error.is_not_found() => Vec::new(),
        other => list_file_names(&other?)?,
    };
    let names =
        nodes.iter().map(|node| format!("nodes/{node}/{KEY_FILE}")).chain([format!("client/{KEY_FILE}")]);
    Ok(names.filter(|name| archive::is_allowed_archive_member(name)).collect())
}

pub fn list_file_names(dir: &OpenDir) -> Result<Vec<String>, FileError> {
    Ok(dir.list()?.iter().map(|entry| entry.name.to_string_lossy().into_owned()).collect())
}

pub fn exists(path: &Path) -> Result<bool, FileError> {
    path.try_exists().map_err(|error| FileError::io(FileOp::Stat, path, error))
}

/// Copies a regular file with [`create_private_file`]. Does not follow a symbolic link.
pub fn copy_file(from: &Path, to: &Path) -> Result<(), FileError> {
    let (dir, name) = OpenDir::open_parent_on(Arc::new(RealDisk), from)?;
    let mut file = File::from(dir.open_file(name)?.into_fd());
    create_private_file(to, &mut file).map_err(|error| FileError::io(FileOp::Read, from, error))
}

/// Durably writes a new private file and its missing directories. Errors of writing wrap a [`FileError`].
pub fn create_private_file(path: &Path, content: &mut dyn Read) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        dc_net::make_dirs(dir)?;
    }
    let (dir, name) = OpenDir::open_parent_on(Arc::new(RealDisk), path)?;
    let mut file = dir.new_file(0o600)?;
    io::copy(content, &mut file)?;
    Ok(file.commit_noreplace(name)?)
}
