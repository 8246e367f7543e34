//! Programs that exec.conf names run as root, and nothing else does.

use crate::harness::{ANN, DcExecResponse, DcExecTestHost, host, request};
use dc_exec::{DcExecOutcome, DcExecRequest, DcExecVerb, Stage};
use nix::sys::wait::{WaitStatus, waitpid};
use std::fs;

fn host_with_hooks() -> Option<DcExecTestHost> {
    let host = host()?;
    host.sh(r#"umask 022; mkdir /opt/hooks /opt/hooks/sub; cd /opt/hooks
        printf '#!/bin/sh\n{ id -u; id -ru; id -G; env; } >/opt/seen; exit 7\n' >note
        printf '#!/bin/sh\nsleep 1000\n' >hang
        chmod 755 note hang; cp note sub/note; cp note /opt/bin/note"#);
    host.configure("root_hook = /opt/hooks\n");
    Some(host)
}

fn run(host: &DcExecTestHost, name: &str, timeout_ms: u32) -> DcExecResponse {
    let plain = request(DcExecVerb::Hook, ANN, 0);
    host.send(&DcExecRequest { name: name.to_owned(), first_lease_ms: timeout_ms, ..plain })
}

fn exit_status(response: &DcExecResponse) -> i32 {
    assert!(matches!(response.outcome, DcExecOutcome::Started), "{response:?}");
    let WaitStatus::Exited(_, status) = waitpid(response.pid, None).unwrap() else { panic!("killed") };
    status
}

#[test]
fn a_named_hook_runs_as_root_until_its_timeout() {
    let Some(host) = host_with_hooks() else { return };
    assert_eq!(exit_status(&run(&host, "/opt/hooks/note\nSLURM_JOB_ID=12", 60_000)), 7);
    let seen = fs::read_to_string(host.path("/opt/seen")).unwrap();
    assert!(seen.starts_with("0\n0\n0\n"), "{seen}");
    for line in ["SLURM_JOB_ID=12", "SLURM_JOB_USER=ann", "SLURM_UID=4201"] {
        assert!(seen.lines().any(|it| it == line), "{seen}");
    }
    assert_eq!(exit_status(&run(&host, "/opt/hooks/hang", 50)), 128 + 9);
}

#[test]
fn other_programs_variables_and_paths_are_not_run() {
    let Some(host) = host_with_hooks() else { return };
    for program in ["/opt/bin/note", "/opt/hooks/../bin/note", "/opt/hooks/sub/note"] {
        assert!(matches!(run(&host, program, 60_000).outcome, DcExecOutcome::Done(_)), "{program}");
    }
    for line in ["PATH=/tmp", "BASH_ENV=/tmp/x", "SLURM_UID=0", "SLURM_JOB_ID=../1", "SLURM_JOB_ID=", "x"] {
        assert_eq!(run(&host, &format!("/opt/hooks/note\n{line}"), 60_000).stage(), Stage::Request, "{line}");
    }
    for (change, text) in [
        ("ln -sf /opt/node/jobs /opt/hooks/note", "/opt/node belongs to user 4100"),
        ("rm /opt/hooks/note; install -m 775 /opt/bin/note /opt/hooks", "/opt/hooks/note is writable"),
        ("chown 4201 /opt/hooks", "/opt/hooks belongs to user 4201"),
    ] {
        host.sh(change);
        let response = run(&host, "/opt/hooks/note", 60_000);
        assert!(response.text().contains(text), "{response:?}");
    }
    assert!(!host.path("/opt/seen").exists());
}
