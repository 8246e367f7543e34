//! Claim files, which any user of the host may have written.

use dc_model::{CpuSet, JobUuid};

// The module is private to dc-host, which depends on hwloc: only this file is compiled here.
#[allow(dead_code)]
#[path = "../../../../crates/host/src/claims/content.rs"]
mod content;

pub fn claim(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let Some(claim) = content::parse_claim(text) else { return };
    assert!(
        claim.name.len() <= content::CLAIM_JOB_NAME_BYTES_MAX
            && claim.enclosing_jobs.len() <= content::ENCLOSING_JOBS_MAX
    );
    assert_eq!(content::parse_claim(&content::show(&claim)), Some(claim), "shown and read again");
}

pub fn claim_seeds() -> Vec<Vec<u8>> {
    let claim = content::CpuClaimContent {
        pid: 77,
        job: JobUuid([7; 16]),
        name: "ocean".to_owned(),
        enclosing_jobs: vec![JobUuid([8; 16]), JobUuid([9; 16])],
        cpus: CpuSet::from_iter([0, 1, 70]),
        gpus: Vec::new(),
    };
    let alone = content::CpuClaimContent { enclosing_jobs: Vec::new(), cpus: CpuSet::new(), ..claim.clone() };
    [claim, alone].iter().map(|claim| content::show(claim).into_bytes()).collect()
}
