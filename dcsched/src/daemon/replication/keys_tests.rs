//! A standby's files equal the leader's after any changes, also if it applies some of them twice.

use super::*;
use dc_test_support::random::TestRng;

fn through_journal(change: &KeyFileChange) -> KeyFileChange {
    let mut pieces = KeyChangeAssembler::default();
    let mut changes = change
        .payloads()
        .into_iter()
        .filter_map(|payload| pieces.push(KEY_FILE_CHANGE_RECORD_TYPE, &payload).unwrap());
    changes.next().unwrap()
}

#[test]
fn key_change_encoding_is_stable() {
    let whole = KeyFileChange::between(KeyFileKind::Peers, None, "a\n");
    assert_eq!(whole.payloads(), [[3, 1, 1, 2, 0, 0, 0, b'a', b'\n']]);
    let lines = KeyFileChange::between(KeyFileKind::Tokens, Some("a\nb\n"), "a\nc\n");
    assert_eq!(lines.payloads(), [[3, 2, 2, 1, 0, 0, 0, 1, 0, 0, 0, b'b', 1, 0, 0, 0, 1, 0, 0, 0, b'c']]);
}

#[test]
fn standby_key_file_converges_to_leaders() {
    let mut random = TestRng::from_seed(3);
    for _ in 0..200 {
        let (mut texts, mut changes) = (Vec::<String>::new(), Vec::new());
        let mut lines = vec!["cluster".to_owned()];
        for step in 0..12 {
            let at = 1 + random.below(lines.len() as u64) as usize;
            match random.below(8) {
                0 | 1 if at < lines.len() => drop(lines.remove(at)),
                2 => lines.insert(at, "# a comment".to_owned()),
                _ => lines.push(format!("key {step}")),
            }
            let text = lines.join("\n") + "\n";
            changes.push(through_journal(&KeyFileChange::between(
                KeyFileKind::Peers,
                texts.last().map(|it| &**it),
                &text,
            )));
            texts.push(text);
        }
        let after = |text: &str, changes: &[KeyFileChange]| {
            changes.iter().fold(text.to_owned(), |it, change| change.applied_to(&it))
        };
        assert_eq!(after("uncommitted\n", &changes), texts[11]);
        // A backup copies the files after the journal.
        let (journal, files) = (random.below(6) as usize, 6 + random.below(6) as usize);
        assert_eq!(after(&texts[files], &changes[journal..]), texts[11]);
    }
}

#[test]
fn large_key_file_applies_only_with_last_piece() {
    let change = KeyFileChange::between(KeyFileKind::Peers, None, &"node\n".repeat(500_000));
    let (payloads, mut pieces) = (change.payloads(), KeyChangeAssembler::default());
    assert!(payloads.len() == 3 && payloads.iter().all(|it| it.len() <= PAYLOAD_BYTES_MAX));
    // The leader dies after the first piece, and the next one sends all again.
    assert_eq!(pieces.push(KEY_FILE_CHANGE_RECORD_TYPE, &payloads[0]), Ok(None));
    assert_eq!(pieces.push(dcsched_store::EPOCH_RECORD_TYPE, &[0; 8]), Ok(None));
    assert!(pieces.0.is_empty());
    assert!(through_journal(&change) == change);
}
