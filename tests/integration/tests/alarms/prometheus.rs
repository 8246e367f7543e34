//! contrib/prometheus, checked by promtool.

use crate::has;
use dc_integration::root;
use std::process::Command;

#[test]
fn promtool_accepts_the_rules_and_their_tests() {
    if !has("/usr/bin/promtool", "the rules for Prometheus") {
        return;
    }
    for words in [["check", "rules", "dc-rules.yml"], ["test", "rules", "dc-rules.test.yml"]] {
        let ended = Command::new("promtool")
            .args(words)
            .current_dir(root().join("contrib/prometheus"))
            .output()
            .unwrap();
        assert!(
            ended.status.success(),
            "{}",
            String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat())
        );
    }
}
