//! Tests that the backup archive's format is stable and that any corruption is detected.

use super::*;

fn build_archive(name: &str) -> Vec<u8> {
    let (dir, mut bytes) = (tempfile::tempdir().unwrap(), Vec::new());
    std::fs::write(dir.path().join(name), "content").unwrap();
    write(&mut bytes, 77, dir.path(), &[name.to_owned()]).unwrap();
    bytes
}

fn verify_archive(bytes: &[u8]) -> Result<u64, ArchiveReadError> {
    read(bytes, |_, _| Ok(()))
}

#[test]
fn archive_matches_documented_format() {
    let (bytes, mut files) = (build_archive(KEY_FILE), Vec::new());
    let taken_s =
        read(&bytes[..], |name, file| io::read_to_string(file).map(|it| files.push(format!("{name}: {it}"))));
    assert_eq!((taken_s.unwrap(), files), (77, vec!["key: content".to_owned()]));
    assert!(bytes[512..].starts_with(b"{\"format\":1,\"taken_s\":77}\n"));
    let (front, back) = bytes.split_at(bytes.len() - 1536);
    let sum = format!("{:032x}\n", xxhash_rust::xxh3::xxh3_128(front));
    assert!(back.starts_with(sum.as_bytes()));
    assert_eq!(sum, "5f4003b5dc9d86b5775adf3bbc4d9fbd\n");
}

#[test]
fn every_changed_byte_and_every_truncation_is_refused() {
    let good = build_archive(KEY_FILE);
    for at in 0..good.len() {
        let mut changed = good.clone();
        changed[at] ^= 1 << (at % 8);
        for bad in [&changed, &good[..at]] {
            assert_eq!(verify_archive(bad).unwrap_err().to_string().lines().count(), 1, "byte {at}");
        }
    }
}

#[test]
fn other_members_and_formats_are_refused() {
    assert!(
        matches!(verify_archive(&build_archive("socket")), Err(ArchiveReadError::UnknownMember(name)) if name == "socket")
    );
    assert!(matches!(read_manifest(&br#"{"format":2}"#[..]), Err(ArchiveReadError::Version(2))));
    for name in ["", "/key", "../key", "nodes/../key", "nodes//key", "journal.1", "lock"] {
        assert!(!is_allowed_archive_member(name), "{name}");
    }
}
