//! Unix groups in dc.toml's lists of users, with a directory service that changes and that hangs.

use super::site::MultiUserSite;
use dc_integration::until;

const TABLES: &str = r#"
[[accounts]]
name = "guests"
users = "all"

[[accounts]]
name = "lab"
users = ["@extra"]
default_for = ["@4301"]

[[queues]]
name = "main"
users = ["@hpc", "@no such group"]

[[queues]]
name = "primary"
users = ["@bob"]
"#;

/// Runs a dcsched whose /etc/group is a pipe without a writer, on which each look-up of a group hangs.
const SCHEDULER_WITH_SILENT_DIRECTORY: &str =
    "mkfifo -m 644 /run/silent && mount --bind /run/silent /etc/group &&
    exec setpriv --reuid dc dcsched run --config /etc/dc/dc.toml";

#[test]
fn groups_follow_the_directory_and_outlast_its_silence() {
    let Some(mut site) = MultiUserSite::start("groups of users") else { return };
    let submit = |site: &MultiUserSite, user, options: &str| {
        site.as_user(user, "dcbatch").args(&format!("--parsable -H {options} --wrap true")).start()
    };
    let as_root = |site: &MultiUserSite, line: &str| {
        site.as_user("root", "sh").arg("-c").arg(line).run().assert_status(0).stdout
    };
    as_root(&site, &format!("echo '{TABLES}' >>/etc/dc/dc.toml && dcctl reload"));

    let job = submit(&site, "ann", "").finish().assert_status(0).stdout;
    let _ = submit(&site, "bob", "-p primary").finish().assert_status(0);
    assert_eq!(as_root(&site, "dcqueue -h -o account,queue | sort | xargs"), "guests primary lab main\n");
    assert!(submit(&site, "ann", "-p primary").finish().stderr.contains("use one of: main"));
    assert!(submit(&site, "bob", "-A lab").finish().stderr.contains("use one of: guests"));
    assert!(site.daemon_logs().contains("names @no such group, and this host has no such group"));

    // Without a reload.
    as_root(&site, "sed -i 's/^extra:.*/extra:x:4301:bob/' /etc/group");
    until("the new member's job", || (submit(&site, "bob", "-A lab").finish().code == 0).then_some(()));
    as_root(&site, "dcctl reload");
    let held = format!("job {} is held: account lab is not open to the job's user", job.trim());
    until("the hold", || site.daemon_logs().contains(&held).then_some(()));

    site.kill_dcsched();
    let scheduler = site.as_user("root", "unshare").args("--mount --propagation private sh -c");
    let scheduler = scheduler.arg(SCHEDULER_WITH_SILENT_DIRECTORY).start();
    let _ = scheduler.wait_for_stderr("listens at");
    let unknown = submit(&site, "low", "");
    let _ = submit(&site, "bob", "-A lab").finish().assert_status(0);
    assert_eq!(as_root(&site, "dcqueue -h -A lab | wc -l"), "3\n");
    // On a slow machine the wait of this user, who was never looked up, may be over.
    assert!(unknown.status().is_none() || unknown.stderr_text().contains("cannot look up your groups"));
    assert_eq!(as_root(&site, "dcqueue -h | wc -l"), "4\n");
}
