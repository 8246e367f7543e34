//! The kernel `ledger` under dcrun on this machine: the checkers can read what it logs.

use dc_integration::{Ledger, TestDir, linked_fixture};
use std::fs;

/// Writes a list of this many subtasks.
fn list(test_dir: &TestDir, subtasks: u32) -> &TestDir {
    test_dir.write("list", Ledger::subtask_list(subtasks));
    test_dir
}

#[test]
fn local_run_writes_a_consistent_ledger() {
    let test_dir = TestDir::new();
    let ledger = Ledger::new(test_dir.path("ledger"));
    let dcrun =
        list(&test_dir, 6).dcrun("-n 2 --subtasks list --merge concat:all").arg(linked_fixture("ledger"));
    let dcrun =
        dcrun.env("LEDGER", ledger.dir()).env("STEPS", "12").env("STEP_US", "1000").env("SPREAD", "3");
    let _ = dcrun.run().assert_status(0);
    let merged = fs::read_to_string(test_dir.path("all")).unwrap();
    assert_eq!(
        Ledger::merged_file_errors(&merged, 6, |subtask| 12 + 3 * u64::from(subtask % 4)),
        Vec::<String>::new()
    );
    ledger.assert_consistent();
    let entries = ledger.entries();
    assert_eq!(entries.len(), 6);
    assert!(
        entries.iter().all(|entry| entry.has_ended && entry.alive_ns > entry.start_ns && entry.attempt == 1)
    );
    assert!(
        entries.iter().all(|entry| entry.cpus == entry.bound_cpus && !entry.cpus.is_empty()),
        "{entries:?}"
    );
    assert_eq!(ledger.fields_of_lines("saved").len(), 6 + 1);
}

#[test]
fn killed_attempt_resumes_from_checkpoint_with_consistent_ledger() {
    let test_dir = TestDir::new();
    let ledger = Ledger::new(test_dir.path("ledger"));
    let script = format!(
        "if [ $DC_SUBTASK.$DC_ATTEMPT = 1.1 ]; then {kernel} & while ! grep -qs 'saved.*subtask=1 ' {book}; do :; done; \
         kill -9 $!; kill -9 $$; fi; exec {kernel}",
        kernel = linked_fixture("ledger").display(),
        book = ledger.dir().join("book").display(),
    );
    let dcrun = list(&test_dir, 3)
        .dcrun("-n 1 --subtasks list --merge concat:all")
        .shell_kernel(&script)
        .env("LEDGER", ledger.dir());
    let _ = dcrun.env("STEPS", "300").env("STEP_US", "500").run().assert_status(0);
    let merged = fs::read_to_string(test_dir.path("all")).unwrap();
    assert_eq!(Ledger::merged_file_errors(&merged, 3, |_| 300), Vec::<String>::new());
    ledger.assert_consistent();
    let of_1: Vec<_> = ledger.entries().into_iter().filter(|entry| entry.subtask == 1).collect();
    assert_eq!(of_1.iter().map(|entry| entry.attempt).collect::<Vec<_>>(), [1, 2]);
    assert!(!of_1[0].has_ended && of_1[1].restart_step >= 10, "{of_1:?}");
}
