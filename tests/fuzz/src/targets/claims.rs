//! Claim files, which any user of the host may have written.

use dc_model::{CpuSet, JobUuid};

// The module is private to dcd, which depends on hwloc: only this file is compiled here.
#[allow(dead_code)]
#[path = "../../../../crates/host/src/claims/content.rs"]
mod says;

pub fn claim(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let Some(claim) = says::parse(text) else { return };
    assert!(claim.name.len() <= says::NAME_BYTES_MAX && claim.within.len() <= says::ENCLOSING_JOBS_MAX);
    assert_eq!(says::parse(&says::show(&claim)), Some(claim), "shown and read again");
}

pub fn claim_seeds() -> Vec<Vec<u8>> {
    let claim = says::Says {
        pid: 77,
        job: JobUuid([7; 16]),
        name: "ocean".to_owned(),
        within: vec![JobUuid([8; 16]), JobUuid([9; 16])],
        cpus: CpuSet::from_iter([0, 1, 70]),
        gpus: Vec::new(),
    };
    let alone = says::Says { within: Vec::new(), cpus: CpuSet::new(), ..claim.clone() };
    [claim, alone].iter().map(|claim| says::show(claim).into_bytes()).collect()
}
