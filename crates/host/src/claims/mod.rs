//! Records which CPUs of this host are in use: one small file for each dcrun in a world-writable directory,
//! locked while its owner is alive. Claims are only hints: dcrun also runs if it cannot read or write them,
//! and a false claim can at worst make it prefer other cores.

mod content;
mod overlap;

pub use content::{CLAIM_JOB_NAME_BYTES_MAX, CpuClaimContent, ENCLOSING_JOBS_MAX};
pub use overlap::{NeighbourClaim, core_contention, overlapping_claims};

use dc_sys::files::{LockedFile, shared};
use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::{FileStat, Mode, SFlag, fchmod, fstat, mkdirat};
use nix::unistd::{Uid, UnlinkatFlags, unlinkat};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The environment variable that names the parent of the directory in which each dcrun on a host records the CPUs it
/// uses.
pub const CLAIMS_DIR_VARIABLE: &str = "DC_CLAIMS";
/// The name of the directory in which each dcrun on a host records the CPUs it uses, in a claim file.
const CLAIMS_DIR_NAME: &str = "dc-claims";
const CLAIM_SUFFIX: &str = ".claim";
/// The maximum size of a CPU claim file; longer files are not claims.
const CLAIM_BYTES_MAX: u64 = 16 << 10;
/// The maximum number of entries read from the CPU claims directory: anybody can fill it, and that must not delay a
/// job's start.
const CLAIM_FILES_MAX: usize = 1024;
/// How long to wait for the lock on the CPU claims directory before continuing without it. Others hold it for well
/// below a millisecond, unless they are malicious.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// The age from which an unfinished, unlocked CPU claim file counts as left by a killed dcrun.
const UNFINISHED_CLAIM_AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct CpuClaimDir {
    dir: OwnedFd,
    path: PathBuf,
}

/// The lock for choosing and claiming cores: held by one dcrun at a time, so that two never choose the same
/// free cores.
#[derive(Debug)]
pub struct CpuClaimLock {
    _dir: Option<LockedFile>,
}

impl CpuClaimLock {
    /// Whether the lock was obtained, rather than timed out.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self._dir.is_some()
    }
}

/// The file in which this dcrun announces the CPUs it uses. It is removed when dropped, and unlocked by the kernel if
/// its owner is killed.
#[derive(Debug)]
pub struct CpuClaimGuard {
    dir: OwnedFd,
    name: String,
    _file: LockedFile,
}

/// The CPU claims of other dcruns on this host, as read from the claims directory.
#[derive(Debug, Default)]
pub struct CpuClaimScan {
    /// The CPU claims of living processes, sorted by file name.
    pub neighbours: Vec<NeighbourClaim>,
    /// The names of locked files that are not valid CPU claims.
    pub invalid_files: Vec<String>,
}

/// What a file in the CPU claims directory turns out to be: a live claim, an invalid one, or nothing of interest.
enum ClaimFileKind {
    Alive(NeighbourClaim),
    Invalid,
    Ignored,
}

impl CpuClaimDir {
    /// Opens the directory in which this host's dcruns record the CPUs they use. It is below the directory that
    /// [`CLAIMS_DIR_VARIABLE`] names, else in memory if possible, so that claims do not survive a reboot.
    ///
    /// # Errors
    /// When the directory does not exist and cannot be created.
    pub fn open_for_host() -> io::Result<Self> {
        match std::env::var_os(CLAIMS_DIR_VARIABLE).filter(|named| !named.is_empty()) {
            Some(named) => Self::open_in(Path::new(&named)),
            None => Self::open_in(Path::new("/dev/shm")).or_else(|_| Self::open_in(Path::new("/tmp"))),
        }
    }

    /// Opens the claims directory below `parent`, creating it if missing.
    ///
    /// # Errors
    /// When `parent` is not a directory, the name is taken by something else, or the directory lets anybody
    /// remove other users' files.
    pub fn open_in(parent: &Path) -> io::Result<Self> {
        let path = parent.join(CLAIMS_DIR_NAME);
        // Do not follow links: another user could choose where this process writes.
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let dir = match open(&path, flags, Mode::empty()) {
            Ok(dir) => dir,
            Err(Errno::ENOENT) => {
                let flags = flags.difference(OFlag::O_NOFOLLOW);
                create_claims_dir(&open(parent, flags, Mode::empty())?)?
            }
            Err(errno) => return Err(errno.into()),
        };
        let mode = Mode::from_bits_truncate(fstat(&dir)?.st_mode);
        if mode.contains(Mode::S_IWOTH) && !mode.contains(Mode::S_ISVTX) {
            return Err(io::Error::other("anybody may remove what is in it: it lacks the sticky bit"));
        }
        Ok(Self { dir, path })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Waits a limited time for the lock on choosing cores.
    #[must_use]
    pub fn lock(&self) -> CpuClaimLock {
        let until = Instant::now() + LOCK_TIMEOUT;
        let mut pause = Duration::from_micros(200);
        // The lock belongs to the open file, so open a separate one that closes with the `CpuClaimLock`.
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let Ok(mut dir) = openat(&self.dir, ".", flags, Mode::empty()).map(File::from) else {
            return CpuClaimLock { _dir: None };
        };
        loop {
            match LockedFile::try_exclusive(dir) {
                Ok(locked) => return CpuClaimLock { _dir: Some(locked) },
                Err((back, Errno::EWOULDBLOCK | Errno::EINTR)) if Instant::now() < until => dir = back,
                // Held for too long, or not supported by the file system.
                Err(_) => return CpuClaimLock { _dir: None },
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(Duration::from_millis(5));
        }
    }

    /// Reads the CPU claims of the living dcruns on this host. Removes stale claims of the same user; root removes
    /// anybody's.
    pub fn scan(&self) -> io::Result<CpuClaimScan> {
        let mut names = Vec::new();
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let mut list = nix::dir::Dir::openat(&self.dir, ".", flags, Mode::empty())?;
        for entry in list.iter().take(CLAIM_FILES_MAX) {
            let entry = entry?;
            let name = entry.file_name().to_str().ok();
            names.extend(name.filter(|name| name.ends_with(CLAIM_SUFFIX)).map(str::to_owned));
        }
        names.sort();
        let mut scan = CpuClaimScan::default();
        for name in names {
            match self.read_claim_file(&name) {
                ClaimFileKind::Alive(neighbour) => scan.neighbours.push(neighbour),
                ClaimFileKind::Invalid => scan.invalid_files.push(name),
                ClaimFileKind::Ignored => {}
            }
        }
        Ok(scan)
    }

    fn read_claim_file(&self, name: &str) -> ClaimFileKind {
        // Must not block, neither on a pipe nor on a lock.
        let flags =
            OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let Ok(file) = openat(&self.dir, name, flags, Mode::empty()).map(File::from) else {
            return ClaimFileKind::Ignored;
        };
        let Ok(stat) = fstat(&file) else { return ClaimFileKind::Ignored };
        let is_file = SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFREG;
        // A hard link to a file elsewhere is not a claim.
        if !is_file || stat.st_nlink > 1 {
            return ClaimFileKind::Ignored;
        }
        // Names that begin with a dot are unfinished claims.
        let is_unfinished = name.starts_with('.');
        match LockedFile::try_shared(file) {
            // The file is not locked, so its owner is dead.
            Ok(_stale) => {
                let is_ours = [0, stat.st_uid].contains(&Uid::effective().as_raw());
                if is_ours && (!is_unfinished || is_abandoned_by_age(&stat)) {
                    let _ = unlinkat(&self.dir, name, UnlinkatFlags::NoRemoveDir);
                }
                ClaimFileKind::Ignored
            }
            Err((file, Errno::EWOULDBLOCK)) if !is_unfinished => {
                let mut bytes = Vec::new();
                let read = file.take(CLAIM_BYTES_MAX).read_to_end(&mut bytes);
                let content = read.ok().and_then(|_| content::parse_claim(std::str::from_utf8(&bytes).ok()?));
                content.map_or(ClaimFileKind::Invalid, |content| {
                    ClaimFileKind::Alive(NeighbourClaim { uid: stat.st_uid, content })
                })
            }
            Err(_) => ClaimFileKind::Ignored,
        }
    }

    /// Publishes which CPUs this dcrun uses. Others see the claim complete and locked, or not at all.
    pub fn publish(&self, content: &CpuClaimContent) -> io::Result<CpuClaimGuard> {
        let name = format!("{}-{}{CLAIM_SUFFIX}", content.job, content.pid);
        let hidden = format!(".{name}");
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let file = File::from(openat(&self.dir, &*hidden, flags, Mode::from_bits_truncate(0o644))?);
        let published = (|| {
            // Independent of the umask.
            fchmod(&file, Mode::from_bits_truncate(0o644))?;
            (&file).write_all(content::show(content).as_bytes())?;
            let file = LockedFile::try_exclusive(file).map_err(|(_, errno)| errno)?;
            nix::fcntl::renameat(&self.dir, &*hidden, &self.dir, &*name)?;
            Ok(file)
        })();
        match published {
            Ok(file) => Ok(CpuClaimGuard { dir: self.dir.try_clone()?, name, _file: file }),
            Err(error) => {
                let _ = unlinkat(&self.dir, &*hidden, UnlinkatFlags::NoRemoveDir);
                Err(error)
            }
        }
    }
}

/// Creates the claims directory, writable for all. It is renamed into place after its permissions are set, so that a
/// dcrun that starts at the same time can use it at once.
fn create_claims_dir(parent: &OwnedFd) -> io::Result<OwnedFd> {
    let temporary_name = shared::unforeseen_name(format!(".{CLAIMS_DIR_NAME}").as_ref())?;
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    mkdirat(parent, &*temporary_name, Mode::from_bits_truncate(0o700))?;
    let made = (|| {
        let dir = openat(parent, &*temporary_name, flags, Mode::empty())?;
        // Everyone may add files, but only remove their own; independent of the umask.
        fchmod(&dir, Mode::from_bits_truncate(0o1777))?;
        // A plain rename would replace another user's empty directory.
        let whole = nix::fcntl::RenameFlags::RENAME_NOREPLACE;
        nix::fcntl::renameat2(parent, &*temporary_name, parent, CLAIMS_DIR_NAME, whole)?;
        Ok(dir)
    })();
    match made {
        Err(error) => {
            let _ = unlinkat(parent, &*temporary_name, UnlinkatFlags::RemoveDir);
            match error {
                Errno::EEXIST => Ok(openat(parent, CLAIMS_DIR_NAME, flags, Mode::empty())?),
                errno => Err(errno.into()),
            }
        }
        Ok(dir) => Ok(dir),
    }
}

fn is_abandoned_by_age(stat: &FileStat) -> bool {
    let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(stat.st_mtime.unsigned_abs());
    changed.elapsed().is_ok_and(|age| age > UNFINISHED_CLAIM_AGE_MAX)
}

impl Drop for CpuClaimGuard {
    fn drop(&mut self) {
        // Removed while still locked, so that nobody takes it for a stale claim.
        let _ = unlinkat(self.dir.as_fd(), &*self.name, UnlinkatFlags::NoRemoveDir);
    }
}

#[cfg(test)]
#[path = "claims_tests.rs"]
mod tests;
