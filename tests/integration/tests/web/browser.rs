//! dcweb's pages in Chromium. The tests are in browser/test_pages.py.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

use dc_integration::{Scratch, root};
use std::path::Path;
use std::time::Duration;

/// Debian's own Python, which alone finds Debian's modules.
const PYTHON: &str = "/usr/bin/python3";
const NEEDED: [&str; 3] =
    ["/usr/bin/chromium", "/usr/bin/chromedriver", "/usr/lib/python3/dist-packages/selenium"];

#[test]
fn pages_in_chromium() {
    if !NEEDED.iter().all(|path| Path::new(path).exists()) {
        dc_test_support::skip!("needs chromium, chromium-driver and python3-selenium");
        return;
    }
    let place = Scratch::new();
    let tests =
        place.ask(PYTHON).arg("-B").arg(root().join("tests/integration/tests/web/browser/test_pages.py"));
    tests.start().finish_within(Duration::from_secs(600)).ends_with(0);
    place.nothing_runs();
}
