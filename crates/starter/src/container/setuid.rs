//! Explains failures of container runtimes that need a setuid program, which has no effect under `no_new_privs`.

use super::runtime::{APPTAINER_NAMES, find_program};
use dc_model::node::tmpdir::env_value;
use dc_model::wire::StarterHello;
use dc_sys::files::escaped;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

fn is_setuid(path: &Path) -> bool {
    match path.metadata() {
        Ok(meta) => meta.mode() & nix::libc::S_ISUID != 0,
        Err(_) => false,
    }
}

/// The setuid program of an installation of Apptainer or Singularity.
fn setuid_starter(runtime: &Path) -> Option<PathBuf> {
    let runtime = runtime.canonicalize().ok()?;
    let prefix = runtime.ancestors().nth(2)?;
    let name = runtime.file_name()?;
    let multiarch = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let places = ["libexec", "lib", "lib64", &multiarch];
    places
        .map(|place| prefix.join(place).join(name).join("bin/starter-suid"))
        .into_iter()
        .find(|it| is_setuid(it))
}

/// Advice on a runtime that has failed with the message `said`, if `no_new_privs` may be the cause.
pub(super) fn advice_for_runtime(runtime: &Path, said: &str) -> Option<String> {
    nix::sys::prctl::get_no_new_privs().ok().filter(|is_set| *is_set)?;
    let mapper = || find_program("newuidmap", None).filter(|_| said.contains("newuidmap"));
    Some(format!(
        "{} is setuid, which has no effect under no_new_privs: root can allow it with dc-setup allow-setuid",
        escaped(&setuid_starter(runtime).or_else(mapper)?)
    ))
}

/// The warning for a job that calls Apptainer itself, and fails. Looked for once.
#[derive(Debug, Default)]
pub(crate) struct SetuidWarning(Option<Option<String>>);

impl SetuidWarning {
    /// Each run of a script gets the warning, and of other jobs the first rank that fails.
    pub fn on_failure(&mut self, hello: &StarterHello) -> Option<String> {
        let warning = self.0.get_or_insert_with(|| {
            let text = hello.argv.join(&b' ');
            let text = String::from_utf8_lossy(&text);
            let words = text.split(|letter: char| letter.is_whitespace() || "\"';&|()".contains(letter));
            let path = env_value(&hello.env, "PATH").map(OsStr::from_bytes);
            let names = words.filter(|_| hello.options.container.is_none()).flat_map(|word| match word {
                _ if word.ends_with(".sif") => APPTAINER_NAMES.to_vec(),
                _ if APPTAINER_NAMES.iter().any(|name| Path::new(word).ends_with(name)) => vec![word],
                _ => Vec::new(),
            });
            names
                .filter_map(|name| find_program(name, path))
                .find_map(|runtime| advice_for_runtime(&runtime, ""))
        });
        if hello.host.is_script { warning.clone() } else { warning.take() }
    }
}
