//! The variables of an image that was made for enroot or pyxis. It keeps them in `/etc/environment`, which neither
//! Apptainer nor Charliecloud reads.

use super::answer::{KeeperAnswer, split_variable};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// An image with one of these was made for another runtime. Its `/etc/environment` is the distribution's file for
/// logins, whose PATH must not replace the image's.
const OTHER_RUNTIMES_FILES: [&str; 2] = ["ch/environment", ".singularity.d/env/90-environment.sh"];
/// Apptainer puts the libraries of the GPUs' driver here, and the directory on the search path.
const APPTAINER_LIBRARIES: &str = "/.singularity.d/libs";

/// Adds the variables of the image at `root`, if it is enroot's. A site's own runtime may keep an image's variables
/// outside of it, so there only enroot's start script shows that.
pub(super) fn add_variables(answer: &mut KeeperAnswer, root: &Path, is_site_runtime: bool) {
    let has =
        |file: &str| matches!(fs::metadata(root.join(file)), Ok(found) if found.is_file() && found.len() > 0);
    let may_be_anothers = is_site_runtime || OTHER_RUNTIMES_FILES.into_iter().any(has);
    if !has("etc/environment") || may_be_anothers && !has("etc/rc") {
        return;
    }
    let text = fs::read(root.join("etc/environment")).unwrap_or_default();
    for (name, value) in text.split(|byte| *byte == b'\n').filter_map(parse_line) {
        for (_, replaced) in answer.image_vars.extract_if(.., |(other, _)| *other == name) {
            if std::env::split_paths(&replaced).any(|directory| directory == Path::new(APPTAINER_LIBRARIES)) {
                answer.search_dirs.push((name.clone(), APPTAINER_LIBRARIES.into()));
            }
        }
        answer.image_vars.push((name, value));
    }
}

fn is_name(text: &[u8]) -> bool {
    let has_other_bytes = text.iter().any(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    !has_other_bytes && matches!(text.first(), Some(first) if !first.is_ascii_digit())
}

fn parse_line(line: &[u8]) -> Option<(OsString, OsString)> {
    let line = line.trim_ascii();
    let (name, value) = split_variable(line.strip_prefix(b"export ").unwrap_or(line))?;
    if !is_name(name.as_bytes()) || line.contains(&0) {
        return None;
    }
    let unquoted = match value.as_bytes() {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        plain => plain,
    };
    Some((name, substitute(unquoted)))
}

/// Replaces each `${NAME}` by the job's value.
fn substitute(mut text: &[u8]) -> OsString {
    let mut result = OsString::new();
    while !text.is_empty() {
        if let Some(rest) = text.strip_prefix(b"${")
            && let Some(end) = rest.iter().position(|byte| *byte == b'}')
            && is_name(&rest[..end])
        {
            result.push(std::env::var_os(OsStr::from_bytes(&rest[..end])).unwrap_or_default());
            text = &rest[end + 1..];
        } else {
            result.push(OsStr::from_bytes(&text[..1]));
            text = &text[1..];
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_image_of_enroot_has_its_variables_in_etc() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let vars =
            |text: &str| text.split(';').filter_map(|it| split_variable(it.as_bytes())).collect::<Vec<_>>();
        let of_runtime = vars("LD_LIBRARY_PATH=/.singularity.d/libs");
        let read = |is_site_runtime| {
            let mut answer = KeeperAnswer { image_vars: of_runtime.clone(), ..Default::default() };
            add_variables(&mut answer, root.path(), is_site_runtime);
            answer
        };
        write("etc/environment", "# A=1\nexport B=\"a b=$c\"\nLD_LIBRARY_PATH=/cuda\nPATH=/app:${PATH}");
        let expected =
            vars(&format!("B=a b=$c;LD_LIBRARY_PATH=/cuda;PATH=/app:{}", std::env::var("PATH").unwrap()));
        assert_eq!(read(false).image_vars, expected);
        assert_eq!(read(false).search_dirs, of_runtime);
        assert_eq!(read(true).image_vars, of_runtime);
        write("ch/environment", "PATH=/bin");
        assert_eq!(read(false).image_vars, of_runtime);
        write("etc/rc", "exec sh");
        assert_eq!(read(true).image_vars, expected);
    }
}
