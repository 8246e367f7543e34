//! dcweb's pages in Chromium. The tests are in browser/test_pages.py.

use dc_integration::{TestDir, built_path, workspace_root};
use std::path::Path;
use std::time::Duration;

/// Debian's own Python, which alone finds Debian's modules.
const PYTHON: &str = "/usr/bin/python3";
const REQUIRED_PATHS: [&str; 3] =
    ["/usr/bin/chromium", "/usr/bin/chromedriver", "/usr/lib/python3/dist-packages/selenium"];

#[test]
fn dcweb_pages_work_in_chromium() {
    if !REQUIRED_PATHS.iter().all(|path| Path::new(path).exists()) {
        dc_test_support::skip!("needs chromium, chromium-driver and python3-selenium");
        return;
    }
    let test_dir = TestDir::new();
    let tests = test_dir
        .command(PYTHON)
        .env("DCRUN", built_path("dcrun"))
        .arg("-B")
        .arg(workspace_root().join("tests/integration/tests/web/browser/test_pages.py"));
    tests.start().finish_within(Duration::from_secs(600)).assert_status(0);
    test_dir.assert_no_processes();
}
