//! Finds and reads dc.toml. The only I/O of this crate.

use crate::without_policy::cut_policy_tables;
use crate::{ConfigError, SiteConfig, UserDirs};
use nix::sys::stat::SFlag;
use nix::unistd::geteuid;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The environment variable with the path of dc.toml; if it is set, no other place is searched.
pub const CONFIG_VARIABLE: &str = "DC_CONFIG";

pub const SYSTEM_CONFIG_FILE: &str = "/etc/dc/dc.toml";

/// Size limit of a dc.toml, in bytes.
pub const CONFIG_FILE_BYTES_MAX: u64 = 4 << 20;

const CONFIG_FILE_NAME: &str = "dc.toml";

/// Returns the first existing file of `$DC_CONFIG`, `./dc.toml`, `$XDG_CONFIG_HOME/dc/dc.toml`, `/etc/dc/dc.toml`.
/// `None` if there is none: use [`SiteConfig::default_for`].
///
/// Another user's dc.toml in a directory such as /tmp could send a job's command and environment to that
/// user's scheduler. Such a file is ignored, with a warning on standard error.
///
/// # Errors
/// When a file exists but cannot be examined, or is not trustworthy.
pub fn find_config_file(user_dirs: &UserDirs) -> Result<Option<PathBuf>, ConfigError> {
    if let Some(path) = &user_dirs.config_override {
        // A missing file is reported when it is read.
        return Ok(Some(path.clone()));
    }
    let of_user = user_dirs.config_home.as_ref().map(|home| home.join("dc").join(CONFIG_FILE_NAME));
    let here = Some(PathBuf::from(CONFIG_FILE_NAME)).filter(|path| !skip_if_untrusted(path));
    for path in [here, of_user, Some(PathBuf::from(SYSTEM_CONFIG_FILE))].into_iter().flatten() {
        match fs::metadata(&path) {
            Ok(metadata) => {
                // In a container's user namespace root's files belong to nobody, as /proc does.
                let is_roots = path == Path::new(SYSTEM_CONFIG_FILE)
                    && fs::metadata("/proc").is_ok_and(|it| it.uid() == metadata.uid());
                check_owner(&path, if is_roots { 0 } else { metadata.uid() }, metadata.mode())?;
                return Ok(Some(path));
            }
            Err(error) if is_absent(&error) => {}
            // A directory of another user may be inaccessible, and is skipped; the system's file must be
            // readable for everybody.
            Err(error)
                if error.kind() == io::ErrorKind::PermissionDenied
                    && path != Path::new(SYSTEM_CONFIG_FILE) => {}
            Err(source) => return Err(ConfigError::Read { path, source }),
        }
    }
    Ok(None)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Whether the dc.toml in the working directory is ignored because another user could have written it; prints a
/// warning. For a symbolic link both the link and its target are checked.
fn skip_if_untrusted(path: &Path) -> bool {
    let me = geteuid().as_raw();
    let checks = [fs::symlink_metadata(path), fs::metadata(path)].into_iter().flatten().map(|metadata| {
        let is_own = metadata.uid() == me;
        if is_own { Ok(()) } else { check_owner(path, metadata.uid(), metadata.mode()) }
    });
    let Some(error) = checks.filter_map(Result::err).next() else { return false };
    let program = std::env::args_os().next().map(PathBuf::from);
    let name = program.as_deref().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    dc_cli::print_error_line(&name, &format!("{error}; going on without it"));
    true
}

fn check_owner(path: &Path, owner: u32, mode: u32) -> Result<(), ConfigError> {
    let is_link = mode & SFlag::S_IFMT.bits() == SFlag::S_IFLNK.bits();
    let why = if owner != 0 && owner != geteuid().as_raw() {
        format!("belongs to user {owner}")
    } else if mode & 0o002 != 0 && !is_link {
        "can be written by everybody (chmod o-w it)".to_owned()
    } else {
        return Ok(());
    };
    Err(ConfigError::Untrusted { path: path.to_owned(), why })
}

/// Finds and reads dc.toml; returns the defaults if there is none.
pub fn load(user_dirs: &UserDirs) -> Result<SiteConfig, ConfigError> {
    match find_config_file(user_dirs)? {
        Some(path) => read_config_file(&path, user_dirs),
        None => Ok(SiteConfig::default_for(user_dirs)),
    }
}

/// Like [`load`], for users' commands. The settings may lack the policy of dc-queues(7), whose mistakes are ignored.
pub fn load_without_policy(user_dirs: &UserDirs) -> Result<SiteConfig, ConfigError> {
    let Some(path) = find_config_file(user_dirs)? else { return Ok(SiteConfig::default_for(user_dirs)) };
    if let Ok((absolute, mut file)) = open(&path)
        && let Ok(text) = cut_policy_tables(&mut file)
        && file.limit() > 0
        && let Ok(config) = SiteConfig::parse(&absolute, &text, user_dirs)
    {
        return Ok(config);
    }
    // Only the whole text gives the right line numbers.
    read_config_file(&path, user_dirs)
}

/// Reads the dc.toml at `path`. Relative paths in it are resolved against its own directory.
///
/// # Errors
/// If the file cannot be read, is too long, or is invalid.
pub fn read_config_file(path: &Path, user_dirs: &UserDirs) -> Result<SiteConfig, ConfigError> {
    let failed = |source| ConfigError::Read { path: path.to_owned(), source };
    let (absolute, mut file) = open(path).map_err(failed)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(failed)?;
    SiteConfig::parse(&absolute, &bytes, user_dirs)
}

/// Returns the file's absolute path, and a reader that ends just beyond the limit.
fn open(path: &Path) -> io::Result<(PathBuf, io::Take<io::BufReader<File>>)> {
    // To open a pipe would wait for a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("is not a regular file"));
    }
    let file = io::BufReader::new(File::open(path)?);
    Ok((std::path::absolute(path)?, file.take(CONFIG_FILE_BYTES_MAX + 1)))
}
