//! `dcctl stacks` and `dcrun --overlap` work as the job's user, and not for other users.

use super::{LONG, Site};

#[test]
fn only_its_user_visits_a_job() {
    if !std::path::Path::new("/usr/bin/eu-stack").exists() {
        return dc_test_support::skip!("eu-stack is not installed");
    }
    let Some(site) = Site::start("visits of two users") else { return };
    let run = |user, program, words: &str| site.as_user(user, program).words(words).run();
    for options in ["", "--local --spool job"] {
        let job = site.dcrun("ann", &format!("-n 1 {options}"), LONG);
        job.prints("begins");
        let rank = site.rank("ann");
        let environment =
            std::fs::read_to_string(site.host().outside(format!("/proc/{rank}/environ"))).unwrap();
        let uuid = environment.split('\0').find_map(|it| it.strip_prefix("DC_JOB_UUID=")).unwrap();
        let (stacks, overlap) = (format!("stacks {uuid}"), format!("--overlap {uuid} id -u"));
        assert_eq!(run("ann", "dcrun", &overlap).ends_with(0).out, "4201\n");
        for user in ["ann", "root"] {
            let out = run(user, "dcctl", &stacks).out;
            assert!(out.contains(&format!("pid {rank}")) && out.contains("__libc_start_main"), "{out}");
        }
        let refusals =
            [("bob", "dcctl", &stacks, 1), ("bob", "dcrun", &overlap, 125), ("root", "dcrun", &overlap, 125)];
        for (user, program, words, status) in refusals {
            let ended = run(user, program, words).ends_with(status);
            assert!(ended.out.is_empty() && ended.err.contains("belongs to another user"), "{}", ended.err);
        }
        site.go("ann");
        let _ = job.finish().ends_with(0);
        let _ = run("ann", "rm", "go pid").ends_with(0);
    }
    site.ends_clean();
}
