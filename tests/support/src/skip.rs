//! The only way for a test to skip something because the machine lacks root, a tool or a kernel feature.

use std::fs::File;
use std::io::Write;
use std::panic::Location;

/// Reports that the running test, or a part of it, is skipped. Takes the reason as `format!` does; the caller must
/// return by itself.
///
/// The report goes to standard error, and is appended to the file `$DC_TEST_SKIPS`, which `tools/check`
/// prints at its end.
///
/// # Panics
/// If `CI=true`: there every test must run.
#[macro_export]
macro_rules! skip {
    ($($why:tt)+) => {
        $crate::skip::report(&format!($($why)+))
    };
}

/// Whether one of these programs is not on `PATH`, which is then reported as a skip. The caller must return by itself.
#[must_use]
#[track_caller]
pub fn lacks_programs(names: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |name: &&&str| !std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    let Some(name) = names.iter().find(is_missing) else { return false };
    report(&format!("{name} is not installed"));
    true
}

#[doc(hidden)]
#[track_caller]
pub fn report(why: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let line = format!("skipped: {test}: {} ({})\n", why.trim().replace('\n', " "), Location::caller());
    assert!(!std::env::var("CI").is_ok_and(|ci| ci == "true"), "with CI=true nothing may be {line}");
    // The test harness would hide the output of `eprintln!`, because the test passes.
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os("DC_TEST_SKIPS") {
        let file = File::options().create(true).append(true).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            panic!("cannot append to {}: {error}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    #[test]
    #[ignore = "run by the other tests, in a process of its own"]
    fn lacks_a_tool() {
        skip!("needs\n{}", "a tool");
    }

    fn run(ci: &str, list: &std::path::Path) -> Output {
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--ignored", "lacks_a_tool"]).env("CI", ci).env("DC_TEST_SKIPS", list).output().unwrap()
    }

    #[test]
    fn a_skip_is_listed_and_fails_in_ci() {
        let list = tempfile::NamedTempFile::new().unwrap();
        let passed = run("", list.path());
        let stderr = String::from_utf8(passed.stderr).unwrap();
        assert!(passed.status.success());
        assert!(
            stderr.starts_with("skipped: skip::tests::lacks_a_tool: needs a tool (tests/support/"),
            "{stderr}"
        );
        run("", list.path());
        assert_eq!(std::fs::read_to_string(list.path()).unwrap(), stderr.repeat(2));
        assert_eq!(run("true", list.path()).status.code(), Some(101));
    }
}
