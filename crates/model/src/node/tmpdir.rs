//! The variables that name the temporary directory of a script's run.

use crate::JobUuid;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Variables that always name the script's temporary directory. TMPDIR does too, unless [`KEEP_TMPDIR_VARIABLE`] is
/// set.
pub const TMPDIR_VARIABLES: [&str; 2] = ["DC_TMPDIR", "SLURM_TMPDIR"];
pub const KEEP_TMPDIR_VARIABLE: &str = "DC_KEEP_TMPDIR";
/// The parent of scripts' temporary directories when no other is configured or usable.
pub const FALLBACK_TMPDIR_BASE: &str = "/tmp";

/// Under salloc, and in a step of another process's job: [`job_tmpdir`].
pub const JOB_TMPDIR_VARIABLE: &str = "DC_JOB_TMPDIR";

/// The directories that have the temporary directories of a script's runs are named so, or with a dot and random digits
/// after it. `base` is the script's TMPDIR.
#[must_use]
pub fn job_tmpdir(base: Option<&[u8]>, id: u64, uuid: JobUuid) -> PathBuf {
    let base = base.map(|base| Path::new(OsStr::from_bytes(base))).filter(|base| base.is_absolute());
    base.unwrap_or(FALLBACK_TMPDIR_BASE.as_ref()).join(format!("dc-{id}-{:.8}", uuid.to_string()))
}

/// The value of a variable in a list of `NAME=value`.
#[must_use]
pub fn env_value<'a>(env: &'a [Vec<u8>], name: &str) -> Option<&'a [u8]> {
    env.iter().rev().find_map(|var| var.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

/// Replaces a script's temporary directory by its base in the environment of a job that the script submits, because the
/// job may outlive the script.
pub fn strip_script_tmpdir(env: &mut Vec<Vec<u8>>) {
    let Some(dir) = env_value(env, TMPDIR_VARIABLES[0]).map(<[u8]>::to_vec) else { return };
    let is_inside = env_value(env, "TMPDIR").is_some_and(|tmpdir| tmpdir.starts_with(&dir));
    let names = || TMPDIR_VARIABLES.into_iter().chain(is_inside.then_some("TMPDIR"));
    env.retain(|var| names().all(|name| env_value(std::slice::from_ref(var), name).is_none()));
    let base = dir.rsplitn(3, |byte| *byte == b'/').nth(2).filter(|_| is_inside);
    env.extend(base.map(|base| [b"TMPDIR=", base].concat()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_submitted_by_script_gets_base_tmpdir() {
        let left = |tmpdir: &str| {
            let mut env =
                ["DC_TMPDIR=/s/dc-1-x/1", "SLURM_TMPDIR=/s/dc-1-x/1", "A=a", tmpdir].map(Vec::from).to_vec();
            strip_script_tmpdir(&mut env);
            String::from_utf8(env.join(&b' ')).unwrap()
        };
        assert_eq!(
            [left("TMPDIR=/s/dc-1-x/1/sub"), left("TMPDIR=/own")],
            ["A=a TMPDIR=/s", "A=a TMPDIR=/own"]
        );
    }
}
