//! Lets ranks in Python import the module dcspool of dc's own installation without configuration.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const NAME: &[u8] = b"PYTHONPATH=";

/// The module's directory in the installation of `program`: PREFIX/bin/dcrun or PREFIX/libexec/dc/dc-starter.
#[must_use]
pub fn directory(program: &Path) -> Option<PathBuf> {
    let mut places = program.ancestors().skip(2).take(2).map(|prefix| prefix.join("lib/dc/python"));
    places.find(|directory| directory.join("dcspool.py").is_file())
}

/// Appends the directory to PYTHONPATH, after those that the user has chosen.
pub fn add_path(vars: &mut Vec<CString>, directory: &Path) {
    let directory = directory.as_os_str().as_bytes();
    let at = vars.iter().position(|var| var.as_bytes().starts_with(NAME));
    let mut path = at.map_or_else(Vec::new, |at| vars.swap_remove(at).into_bytes().split_off(NAME.len()));
    if !path.split(|byte| *byte == b':').any(|given| given == directory) {
        // An empty entry would mean the working directory.
        path.extend(if path.is_empty() { &b""[..] } else { b":" });
        path.extend(directory);
    }
    // Neither a variable nor a path holds a zero byte.
    vars.extend(CString::new([NAME, &path].concat()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_directories_go_first() {
        let added = |given: &[&str]| {
            let mut vars: Vec<CString> = given.iter().map(|var| CString::new(*var).unwrap()).collect();
            add_path(&mut vars, Path::new("/p"));
            vars.iter().map(|var| var.to_str().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(added(&["A=1"]), "A=1 PYTHONPATH=/p");
        assert_eq!(added(&["PYTHONPATH="]), "PYTHONPATH=/p");
        assert_eq!(added(&["PYTHONPATH=/u", "A=1"]), "A=1 PYTHONPATH=/u:/p");
        assert_eq!(added(&["PYTHONPATH=/p:/u"]), "PYTHONPATH=/p:/u");
    }

    #[test]
    fn the_module_is_that_of_the_installation() {
        let dir = tempfile::tempdir().unwrap();
        let module = dir.path().join("lib/dc/python");
        let from = |program: &str| directory(&dir.path().join(program));
        assert_eq!(from("bin/dcrun"), None);
        std::fs::create_dir_all(&module).unwrap();
        std::fs::write(module.join("dcspool.py"), "").unwrap();
        assert_eq!(from("bin/dcrun").as_ref(), Some(&module));
        assert_eq!(from("libexec/dc/dc-starter"), Some(module));
    }
}
