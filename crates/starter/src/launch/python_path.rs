//! Lets ranks in Python import the module dcspool of dc's own installation without configuration.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const PYTHONPATH_PREFIX: &[u8] = b"PYTHONPATH=";

/// Finds the directory of the Python module dcspool in the installation of `program`: PREFIX/bin/dcrun or
/// PREFIX/libexec/dc/dc-starter.
#[must_use]
pub fn dcspool_module_dir(program: &Path) -> Option<PathBuf> {
    let mut places = program.ancestors().skip(2).take(2).map(|prefix| prefix.join("lib/dc/python"));
    places.find(|module_dir| module_dir.join("dcspool.py").is_file())
}

/// Appends the directory to PYTHONPATH, after those that the user has chosen.
pub fn append_to_pythonpath(vars: &mut Vec<CString>, module_dir: &Path) {
    let module_dir = module_dir.as_os_str().as_bytes();
    let at = vars.iter().position(|var| var.as_bytes().starts_with(PYTHONPATH_PREFIX));
    let mut path = match at {
        Some(at) => vars.swap_remove(at).into_bytes().split_off(PYTHONPATH_PREFIX.len()),
        None => Vec::new(),
    };
    if !path.split(|byte| *byte == b':').any(|given| given == module_dir) {
        // An empty entry would mean the working directory.
        path.extend(if path.is_empty() { &b""[..] } else { b":" });
        path.extend(module_dir);
    }
    // Neither a variable nor a path holds a zero byte.
    vars.extend(CString::new([PYTHONPATH_PREFIX, &path].concat()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_entries_precede_dc_in_pythonpath() {
        let added = |given: &[&str]| {
            let mut vars: Vec<CString> = given.iter().map(|var| CString::new(*var).unwrap()).collect();
            append_to_pythonpath(&mut vars, Path::new("/p"));
            vars.iter().map(|var| var.to_str().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(added(&["A=1"]), "A=1 PYTHONPATH=/p");
        assert_eq!(added(&["PYTHONPATH="]), "PYTHONPATH=/p");
        assert_eq!(added(&["PYTHONPATH=/u", "A=1"]), "A=1 PYTHONPATH=/u:/p");
        assert_eq!(added(&["PYTHONPATH=/p:/u"]), "PYTHONPATH=/p:/u");
    }

    #[test]
    fn module_dir_is_found_in_own_installation() {
        let dir = tempfile::tempdir().unwrap();
        let module = dir.path().join("lib/dc/python");
        let from = |program: &str| dcspool_module_dir(&dir.path().join(program));
        assert_eq!(from("bin/dcrun"), None);
        std::fs::create_dir_all(&module).unwrap();
        std::fs::write(module.join("dcspool.py"), "").unwrap();
        assert_eq!(from("bin/dcrun").as_ref(), Some(&module));
        assert_eq!(from("libexec/dc/dc-starter"), Some(module));
    }
}
