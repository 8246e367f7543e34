//! Fuzz targets for the input that dc-exec reads as root (requests and its configuration), and for the replies that dcd
//! reads.

use dc_exec::{
    DcExecConfig, DcExecRefusal, DcExecReply, DcExecReplyStatus, DcExecRequest, DcExecVerb, REPLY_BYTES,
    Stage,
};

/// Each request has exactly one encoding, and a relative name never leads out of its directory.
pub fn request(data: &[u8]) {
    if let Ok(request) = DcExecRequest::decode(data) {
        assert_eq!(request.encode(), data);
        let bad = |part: &str| part.is_empty() || part.starts_with('.');
        match request.verb {
            DcExecVerb::Read | DcExecVerb::Hook => assert!(request.name.starts_with('/')),
            DcExecVerb::Login => {
                assert!(request.name.matches('/').count() <= 1 && !request.name.contains(";."))
            }
            DcExecVerb::Start if request.name.is_empty() => {}
            DcExecVerb::Start | DcExecVerb::Open | DcExecVerb::Devices => {
                assert!(!request.name.split('/').any(bad));
            }
            DcExecVerb::Bound | DcExecVerb::Protect => assert!(!request.name.contains(['/', '.', '\n'])),
            DcExecVerb::Sweep | DcExecVerb::Environ => {
                assert!(request.name.bytes().all(|byte| b"0123456789.+".contains(&byte)))
            }
            _ => assert!(request.name.is_empty()),
        }
        assert_eq!(request.job_uuid_text().len(), 36);
    }
    if let Some(answer) = std::str::from_utf8(data).ok().and_then(dc_exec::LoginAnswer::parse) {
        assert_eq!(answer.to_string().as_bytes(), data);
    }
    if let Ok(reply) = DcExecReply::decode(data) {
        assert_eq!(reply.encode(), data);
    }
}

/// One request of each verb, and replies.
pub fn request_seeds() -> Vec<Vec<u8>> {
    let mut seeds: Vec<_> = DcExecVerb::ALL
        .into_iter()
        .map(|verb| {
            let mut request = DcExecRequest::new(verb, 1234, [7; 16]);
            match verb {
                DcExecVerb::Start => (request.digest, request.first_lease_ms) = ([9; 32], 60_000),
                DcExecVerb::Kill | DcExecVerb::Sweep => request.signal = 9,
                DcExecVerb::Open => request.name = "ckpt/00000001/a000001-s00000000000000000002.ckpt".into(),
                DcExecVerb::Login => request.name = "0-3;+195:0;dc-a.0.1.script/4096".into(),
                DcExecVerb::Devices => request.name = "+195:0-195:1".into(),
                DcExecVerb::Environ => request.name = "4711".into(),
                DcExecVerb::Read => request.name = "/home/ann/dc-7.out".into(),
                DcExecVerb::Hook => request.name = "/etc/dc/epilog\nSLURM_JOB_ID=7".into(),
                DcExecVerb::Bound | DcExecVerb::Protect => request.name = "4096,first".into(),
                DcExecVerb::Clear | DcExecVerb::Remove | DcExecVerb::Connect | DcExecVerb::Logout => {}
            }
            request.encode()
        })
        .collect();
    seeds.push(DcExecReply::from_status(DcExecReplyStatus::AboutToExec).encode().to_vec());
    seeds.push(
        DcExecReply::from(&DcExecRefusal::by_policy(Stage::Account, "user 0 runs no jobs")).encode().to_vec(),
    );
    let variables = vec!["SLURM_JOB_ID=7".to_owned()];
    seeds.push(dc_exec::LoginAnswer::Admitted { group: [7; 16], variables }.to_string().into());
    assert!(seeds.iter().all(|seed| seed.len() <= REPLY_BYTES));
    seeds
}

/// An accepted configuration never allows root, and errors are one line.
pub fn config(data: &[u8]) {
    match DcExecConfig::parse(data) {
        Ok(config) => {
            assert!(config.uid_min > 0 && config.starter.is_absolute() && config.jobs.is_absolute());
            let up = |path: &std::path::Path| path.components().any(|part| part.as_os_str() == "..");
            assert!(!up(&config.starter) && !up(&config.jobs));
            // An additional unknown key is always an error.
            let more = [data, b"nosuchkey = 1\n"].concat();
            assert!(DcExecConfig::parse(&more).is_err());
        }
        Err(error) => assert!(!error.to_string().contains('\n')),
    }
}

pub fn config_seeds() -> Vec<Vec<u8>> {
    let least = "caller = dc\nstarter = /a/s\njobs = /a/jobs\n";
    let more = "# x\n\nuid_min = 5000\nallow_users = ann 7001\nallow_groups = hpc\ndeny_users = bob\ndeny_groups = g 9\n\
        no_new_privs = no\ncgroup = /sys/fs/cgroup/dc\nlimit.memlock = unlimited\nlimit.nofile = 4096\n";
    vec![
        least.into(),
        format!("{least}{more}").into(),
        format!("{least}cgroup = none\nlimit.cpu = 0\n").into(),
    ]
}
