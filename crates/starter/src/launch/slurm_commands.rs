//! Lets scripts and their steps find srun and Slurm's other commands, which are links to dcrun.

use dc_model::slurm::EMULATED_COMMANDS;
use dc_spool::layout;
use std::ffi::CString;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const PATH_PREFIX: &[u8] = b"PATH=";
const PATH_DEFAULT: &[u8] = b"/usr/local/bin:/usr/bin:/bin";

/// Returns the directory of Slurm's commands: that of this installation, or else one created in the spool.
pub fn slurm_commands_dir(spool: &Path) -> io::Result<PathBuf> {
    commands_dir_for_program(&std::env::current_exe()?, spool)
}

fn commands_dir_for_program(program: &Path, spool: &Path) -> io::Result<PathBuf> {
    let mut installed = program.ancestors().skip(2).take(2).map(|prefix| prefix.join("libexec/dc/slurm"));
    let dcrun = program.with_file_name("dcrun");
    // A build tree may be below the prefix of another installation.
    let is_own = |found: &PathBuf| match found.join("srun").canonicalize() {
        Ok(target) => target == dcrun || !dcrun.exists(),
        Err(_) => false,
    };
    if let Some(found) = installed.find(is_own) {
        return Ok(found);
    }
    if !dcrun.exists() {
        return Err(io::Error::other(format!("{} is missing", dcrun.display())));
    }
    let made = spool.join(layout::SLURM_COMMANDS_DIR);
    let unless_there =
        |error: io::Error| if error.kind() == ErrorKind::AlreadyExists { Ok(()) } else { Err(error) };
    std::fs::create_dir(&made).or_else(unless_there)?;
    for name in EMULATED_COMMANDS {
        std::os::unix::fs::symlink(&dcrun, made.join(name)).or_else(unless_there)?;
    }
    Ok(made)
}

/// Prepends the directory of Slurm's commands to PATH, and removes the command directories of other jobs.
pub fn prepend_to_path(vars: &mut Vec<CString>, commands_dir: &Path) {
    let commands_dir = commands_dir.as_os_str().as_bytes();
    let at = vars.iter().position(|var| var.as_bytes().starts_with(PATH_PREFIX));
    let path = match at {
        Some(at) => vars.remove(at).into_bytes().split_off(PATH_PREFIX.len()),
        None => PATH_DEFAULT.to_vec(),
    };
    let others = path.split(|byte| *byte == b':');
    let others = others
        .filter(|other| *other != commands_dir && !other.ends_with(layout::SLURM_COMMANDS_DIR.as_bytes()));
    let path = [commands_dir].into_iter().chain(others).collect::<Vec<_>>().join(&b':');
    // Neither a variable nor a path holds a zero byte.
    vars.extend(CString::new([PATH_PREFIX, &path].concat()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_dir_is_prepended_to_path_once() {
        let mut vars = vec![c"PATH=/old/slurm-commands:/bin:/p".to_owned()];
        prepend_to_path(&mut vars, Path::new("/p"));
        assert_eq!(vars, [c"PATH=/p:/bin"]);
    }

    #[test]
    fn installed_commands_dir_is_preferred() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().canonicalize().unwrap().join(path);
        ["bin", "libexec/dc/slurm", "build", "job"]
            .iter()
            .for_each(|it| std::fs::create_dir_all(at(it)).unwrap());
        ["bin/dcrun", "build/dcrun"].iter().for_each(|it| std::fs::write(at(it), "").unwrap());
        std::os::unix::fs::symlink("../../../bin/dcrun", at("libexec/dc/slurm/srun")).unwrap();
        let of = |program: &str| commands_dir_for_program(&at(program), &at("job")).unwrap();
        assert_eq!(
            [of("libexec/dc/dc-starter"), of("bin/dcrun")],
            [at("libexec/dc/slurm"), at("libexec/dc/slurm")]
        );
        assert_eq!(of("build/dc-starter").join("sbatch").canonicalize().unwrap(), at("build/dcrun"));
    }
}
