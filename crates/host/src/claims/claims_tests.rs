use super::content::{parse_claim, show};
use super::*;
use dc_model::{CpuCore, CpuSet, JobUuid};
use std::os::unix::fs::PermissionsExt;
use std::sync::Barrier;

fn content(job: u8, cpus: &[u32]) -> CpuClaimContent {
    CpuClaimContent {
        pid: u32::from(job),
        job: JobUuid([job; 16]),
        name: format!("job{job}"),
        enclosing_jobs: Vec::new(),
        cpus: cpus.iter().copied().collect(),
        gpus: Vec::new(),
    }
}

fn neighbours(claims: &CpuClaimDir) -> Vec<CpuClaimContent> {
    claims.scan().unwrap().neighbours.into_iter().map(|neighbour| neighbour.content).collect()
}

#[test]
fn live_claims_are_visible_to_other_runs() {
    let scratch = tempfile::tempdir().unwrap();
    let claims = CpuClaimDir::open_in(scratch.path()).unwrap();
    assert_eq!(neighbours(&claims), []);
    let first = claims.publish(&content(1, &[0, 1])).unwrap();
    let _second = CpuClaimDir::open_in(scratch.path()).unwrap().publish(&content(2, &[1, 2])).unwrap();
    assert_eq!(neighbours(&claims), [content(1, &[0, 1]), content(2, &[1, 2])]);
    let seen = claims.scan().unwrap().neighbours;
    let own = content(1, &[0, 1]);
    let shared = overlapping_claims(&seen, &own);
    assert_eq!(shared.len(), 1);
    assert_eq!(shared[0].1, CpuSet::from_iter([1]));
    drop(first);
    assert_eq!(neighbours(&claims).len(), 1);
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    let dir = scratch.path().join(CLAIMS_DIR_NAME);
    assert_eq!(mode(&dir), 0o1777);
    let files: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(files.iter().map(|file| mode(file)).collect::<Vec<_>>(), [0o644]);
    assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 1, "nothing else is made");
}

#[test]
fn stale_claims_are_removed() {
    let scratch = tempfile::tempdir().unwrap();
    let claims = CpuClaimDir::open_in(scratch.path()).unwrap();
    let dir = scratch.path().join(CLAIMS_DIR_NAME);
    let left = [format!("x{CLAIM_SUFFIX}"), format!(".old{CLAIM_SUFFIX}"), format!(".new{CLAIM_SUFFIX}")]
        .map(|name| dir.join(name));
    for file in &left {
        std::fs::write(file, show(&content(3, &[0]))).unwrap();
    }
    let old = SystemTime::now() - UNFINISHED_CLAIM_AGE_MAX * 2;
    File::options().write(true).open(&left[1]).unwrap().set_modified(old).unwrap();
    assert_eq!(neighbours(&claims), []);
    assert_eq!(
        left.map(|file| file.exists()),
        [false, false, true],
        "one that is just being made is left alone"
    );
}

#[test]
fn nested_jobs_do_not_count_as_overlapping() {
    let outer = content(1, &[0, 1]);
    let inner = CpuClaimContent { enclosing_jobs: vec![outer.job], ..content(2, &[1]) };
    let innermost = CpuClaimContent { enclosing_jobs: vec![inner.job, outer.job], ..content(4, &[1]) };
    let other = content(3, &[1]);
    let list = |claim_content: &[&CpuClaimContent]| -> Vec<NeighbourClaim> {
        claim_content
            .iter()
            .map(|claim_content| NeighbourClaim { uid: 0, content: (*claim_content).clone() })
            .collect()
    };
    let found = |neighbours: &[NeighbourClaim], claim_content: &CpuClaimContent| {
        overlapping_claims(neighbours, claim_content).len()
    };
    assert_eq!(found(&list(&[&outer]), &inner), 0);
    assert_eq!(found(&list(&[&inner]), &outer), 0);
    assert_eq!(found(&list(&[&outer, &other]), &inner), 1);
    assert_eq!(
        found(&list(&[&outer, &inner, &innermost]), &other),
        1,
        "what runs inside of one counts with it"
    );
    let unbound = CpuClaimContent { cpus: CpuSet::new(), ..outer.clone() };
    assert_eq!(
        found(&list(&[&unbound, &inner]), &other),
        1,
        "the outer one claims nothing, the inner one does"
    );
    let sibling = CpuClaimContent { enclosing_jobs: vec![outer.job], ..content(5, &[1]) };
    assert_eq!(found(&list(&[&outer, &inner]), &sibling), 1, "two inside of the same one are neighbours");
    let core = |cpu| CpuCore { logical: cpu, cpus: CpuSet::from_iter([cpu]), l3: 0, numa: 0, package: 0 };
    let all = list(&[&outer, &inner, &innermost]);
    assert_eq!(core_contention(&all, &other, &[core(0), core(1), core(2)]), [1, 1, 0]);
    assert_eq!(core_contention(&all, &innermost, &[core(0), core(1), core(2)]), [0, 0, 0]);
}

#[test]
fn claim_parser_rejects_invalid_text() {
    let whole =
        CpuClaimContent { enclosing_jobs: vec![JobUuid([9; 16]), JobUuid([8; 16])], ..content(1, &[0, 5]) };
    let text = show(&whole);
    assert_eq!(parse_claim(&text), Some(whole.clone()));
    for cut in 0..text.len() {
        assert_eq!(parse_claim(&text[..cut]), None, "cut at {cut}");
    }
    assert_eq!(parse_claim(&text.replace("claim 2", "claim 1")), None);
    assert_eq!(parse_claim(&format!("{text}more\n")), None);
    assert_eq!(parse_claim(&text.replace("0,5", "0-99999999")), None);
    let strange = CpuClaimContent { name: format!("a\nb{}", "ä".repeat(CLAIM_JOB_NAME_BYTES_MAX)), ..whole };
    let read = parse_claim(&show(&strange)).unwrap();
    assert!(read.name.starts_with("a bä") && read.name.len() <= CLAIM_JOB_NAME_BYTES_MAX, "{}", read.name);
}

#[test]
fn claim_scan_ignores_special_and_invalid_files() {
    let scratch = tempfile::tempdir().unwrap();
    let claims = CpuClaimDir::open_in(scratch.path()).unwrap();
    let dir = scratch.path().join(CLAIMS_DIR_NAME);
    std::fs::create_dir(dir.join(format!("d{CLAIM_SUFFIX}"))).unwrap();
    nix::unistd::mkfifo(&dir.join(format!("p{CLAIM_SUFFIX}")), Mode::S_IRWXU).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", dir.join(format!("l{CLAIM_SUFFIX}"))).unwrap();
    let elsewhere = scratch.path().join("elsewhere");
    std::fs::write(&elsewhere, "").unwrap();
    std::fs::hard_link(&elsewhere, dir.join(format!("h{CLAIM_SUFFIX}"))).unwrap();
    assert_eq!(neighbours(&claims), []);
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 4, "nothing of others is touched");
    // Locked by a living process, but not valid claims: too long, not text, empty.
    let held: Vec<_> = [vec![b'a'; 1 << 20], vec![0xff; 9], Vec::new()]
        .into_iter()
        .enumerate()
        .map(|(index, bytes)| {
            let path = dir.join(format!("held{index}{CLAIM_SUFFIX}"));
            std::fs::write(&path, bytes).unwrap();
            LockedFile::try_exclusive(File::open(path).unwrap()).unwrap()
        })
        .collect();
    let seen = claims.scan().unwrap();
    assert_eq!((seen.neighbours.len(), seen.invalid_files.len()), (0, held.len()));
    let own = content(7, &[0]);
    let taken = dir.join(format!(".{}-{}{CLAIM_SUFFIX}", own.job, own.pid));
    std::os::unix::fs::symlink(&elsewhere, &taken).unwrap();
    claims.publish(&own).unwrap_err();
    assert_eq!(std::fs::read(&elsewhere).unwrap(), b"", "nothing is written through a link");
}

#[test]
fn claims_dir_rejects_symlink_and_missing_sticky_bit() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join(CLAIMS_DIR_NAME);
    std::os::unix::fs::symlink("/tmp", &dir).unwrap();
    CpuClaimDir::open_in(scratch.path()).unwrap_err();
    std::fs::remove_file(&dir).unwrap();
    std::fs::create_dir(&dir).unwrap();
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o777)).unwrap();
    CpuClaimDir::open_in(scratch.path()).unwrap_err();
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o1777)).unwrap();
    CpuClaimDir::open_in(scratch.path()).unwrap();
}

#[test]
fn claim_lock_times_out() {
    let scratch = tempfile::tempdir().unwrap();
    let claims = CpuClaimDir::open_in(scratch.path()).unwrap();
    let held = claims.lock();
    assert!(held.is_held());
    assert!(!claims.lock().is_held());
    drop(held);
    assert!(claims.lock().is_held());
}

#[test]
fn claim_lock_serializes_core_choice() {
    (0..40).for_each(|_| claim_cpus_concurrently());
}

fn claim_cpus_concurrently() {
    let scratch = tempfile::tempdir().unwrap();
    let parent = scratch.path();
    let count = 8;
    let (begin, end) = (Barrier::new(count), Barrier::new(count));
    // Each takes the lowest unclaimed CPU; the first one creates the directory.
    let mut taken: Vec<u32> = std::thread::scope(|scope| {
        let each = |job: usize| {
            let (begin, end) = (&begin, &end);
            scope.spawn(move || {
                begin.wait();
                let claims = CpuClaimDir::open_in(parent).unwrap();
                let lock = claims.lock();
                let seen = neighbours(&claims);
                let cpu = (0..).find(|cpu| !seen.iter().any(|other| other.cpus.contains(*cpu))).unwrap();
                let _claim = claims.publish(&content(job as u8, &[cpu])).unwrap();
                drop(lock);
                end.wait();
                cpu
            })
        };
        let threads: Vec<_> = (0..count).map(each).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    taken.sort_unstable();
    assert_eq!(taken, (0..count as u32).collect::<Vec<_>>());
}
