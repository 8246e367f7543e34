//! `dcsched backup`: copies a scheduler's files into a temporary directory, verifies them there, and writes them as an
//! archive. The scheduler may be running, and is not contacted.

use super::archive::{self, BOOKS, CONFIG, KEY, PEERS, TOKENS};
use super::place::{Place, PlaceArgs};
use super::verify::{Verified, verify};
use super::{Failed, say};
use dc_model::exit;
use dc_sys::files::{Dir, FileError, Linux, NewFile, Op, shown};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::stat::{Mode, fchmod, umask};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    place: PlaceArgs,
    /// Then send the archive where [backup] of dc.toml says, if it names a destination
    #[arg(long, conflicts_with = "state")]
    send: bool,
    /// The archive to write; - is standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub fn run(args: &Args, out: &mut dyn Write) -> Result<u8, Failed> {
    prepare_writing()?;
    // Root stays root: the archive may go where the scheduler's user cannot write.
    let place = args.place.find()?;
    let target = target(&args.file, &place)?;
    if args.send && target.is_none() {
        return Err(Failed::own("--send needs a file for the archive, not standard output"));
    }
    let stage = tempfile::Builder::new().prefix("dcsched-backup-").tempdir();
    let stage = stage.map_err(|error| Failed::own(format!("no temporary directory: {error}; set TMPDIR")))?;
    let taken_s = since_1970(SystemTime::now()).as_secs();
    let names = collect(&place, stage.path())?;
    let Verified { store, last_job, .. } = verify(&Place::below(stage.path()))
        .map_err(|why| Failed::own(format!("the copy of {} is not usable: {why}", shown(&place.state))))?;
    match target {
        None => archive::write(out, taken_s, stage.path(), &names)?,
        Some(mut file) => {
            archive::write(&mut file, taken_s, stage.path(), &names)
                .map_err(|error| FileError::io(Op::Write, &args.file, error))?;
            archive::read(File::from(file.begun()?.into_fd()), |_, _| Ok(())).map_err(|_| {
                Failed::own(format!(
                    "{} cannot be read back as it was written: check its disk",
                    shown(&args.file)
                ))
            })?;
            file.commit_target()?;
            let destination = place.backup.as_ref().filter(|_| args.send);
            if let Some(destination) = destination {
                let name =
                    format!("{}-{}.tar", nix::unistd::gethostname()?.to_string_lossy(), store.cluster());
                let archive =
                    File::open(&args.file).map_err(|error| FileError::io(Op::Open, &args.file, error))?;
                super::send::send(destination, archive, &name)?;
                say(&format!("the archive was sent as {}", shown(&name)));
            }
            // Where dc.toml names a destination, only a backup that has arrived there counts.
            if destination == place.backup.as_ref()
                && let Err(error) = dcsched::own_host::note_backup(&place.state, taken_s)
            {
                say(&format!("the scheduler will not know of this backup: {error}"));
            }
        }
    }
    say(&format!("cluster {} is backed up to job {last_job}; keep the archive secret", store.cluster()));
    Ok(exit::OK)
}

/// Makes new files private, and turns the file size limit into a write error, so that partial files are removed.
pub fn prepare_writing() -> Result<(), Failed> {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    Ok(SigSet::from(Signal::SIGXFSZ).thread_block()?)
}

pub fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Creates the archive file. Returns `None` for standard output.
fn target(path: &Path, place: &Place) -> Result<Option<NewFile>, Failed> {
    if path == Path::new("-") {
        if io::stdout().is_terminal() {
            return Err(Failed::own("standard output is a terminal: redirect it, or name a file"));
        }
        return Ok(None);
    }
    let real = Path::new(".").join(NewFile::real_target(path)?);
    let dir = real.parent().and_then(|dir| dir.canonicalize().ok());
    if dir.zip(place.state.canonicalize().ok()).is_some_and(|(dir, state)| dir.starts_with(state)) {
        return Err(Failed::own(format!("{} is in the state directory: name a file elsewhere", shown(path))));
    }
    let file = NewFile::at_target(path)?;
    // The archive would otherwise inherit the mode of the file that it replaces.
    fchmod(file.begun()?, Mode::S_IRUSR | Mode::S_IWUSR)
        .map_err(|errno| FileError::os(Op::Mode, path, errno))?;
    Ok(Some(file))
}

/// Copies all files of a backup to `staging_dir`, and returns their relative names.
fn collect(place: &Place, stage: &Path) -> Result<Vec<String>, Failed> {
    let dir = Dir::open(stage)?;
    dcsched_store::copy(&place.state, &dir)?;
    // Copied after the journal, so that the database has every job that the journal records as written.
    if exists(&place.books)? {
        dcsched_accounting::backup::copy(&place.books, &stage.join(BOOKS)).map_err(|error| {
            let (from, to) = (shown(&place.books), shown(stage));
            Failed::own(format!(
                "cannot copy {from} to {to}: {error}; check that file, and the space in TMPDIR"
            ))
        })?;
    }
    let mut names = names_in(&dir)?;
    let mut files = vec![(PEERS.to_owned(), place.peers.clone()), (KEY.to_owned(), place.key.clone())];
    files.push((TOKENS.to_owned(), place.tokens.clone()));
    files.extend(member_keys(&place.state)?.into_iter().map(|name| (name.clone(), place.state.join(name))));
    if let Some(config) = &place.config {
        files.push((CONFIG.to_owned(), NewFile::real_target(config)?));
    }
    for (name, path) in files {
        if exists(&path)? {
            copy_file(&path, &stage.join(&name))?;
            names.push(name);
        }
    }
    Ok(names)
}

/// Lists the relative paths at which `init --nodes` would have created keys.
fn member_keys(state: &Path) -> Result<Vec<String>, FileError> {
    let nodes = match Dir::open(state)?.subdir("nodes") {
        Err(error) if error.is_not_found() => Vec::new(),
        other => names_in(&other?)?,
    };
    let names = nodes.iter().map(|node| format!("nodes/{node}/{KEY}")).chain([format!("client/{KEY}")]);
    Ok(names.filter(|name| archive::is_member(name)).collect())
}

pub fn names_in(dir: &Dir) -> Result<Vec<String>, FileError> {
    Ok(dir.list()?.iter().map(|entry| entry.name.to_string_lossy().into_owned()).collect())
}

pub fn exists(path: &Path) -> Result<bool, FileError> {
    path.try_exists().map_err(|error| FileError::io(Op::Stat, path, error))
}

/// Copies a regular file with [`create_private_file`]. Does not follow a symbolic link.
pub fn copy_file(from: &Path, to: &Path) -> Result<(), FileError> {
    let (dir, name) = Dir::parent_on(Arc::new(Linux), from)?;
    let mut file = File::from(dir.open_file(name)?.into_fd());
    create(to, &mut file).map_err(|error| FileError::io(Op::Read, from, error))
}

/// Durably writes a new private file and its missing directories. Errors of writing wrap a [`FileError`].
pub fn create(path: &Path, content: &mut dyn Read) -> io::Result<()> {
    path.parent().map_or(Ok(()), dc_net::make_dirs)?;
    let (dir, name) = Dir::parent_on(Arc::new(Linux), path)?;
    let mut file = dir.new_file(0o600)?;
    io::copy(content, &mut file)?;
    Ok(file.commit_noreplace(name)?)
}
