//! Messages between nodes and commands without the scheduler, and the list of files in a job's environment.

use dc_model::cluster::data::{DATA_REPLY_KINDS, DATA_REQUEST_KINDS, DataReply, DataRequest, NodeAddress};
use dc_model::cluster::files;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};

/// Each message has exactly one encoding within its kind's length, except for trailing fields of later
/// versions; a file name never leads out of its directory.
pub fn run(data: &[u8]) {
    let Some((kind, body)) = data.split_first() else { return };
    let is_within = |table: &[dc_model::cluster::MessageKindSpec]| {
        table.iter().any(|row| row.0 == *kind && body.len() <= row.1)
    };
    if is_within(DATA_REQUEST_KINDS)
        && let Ok(message) = DataRequest::decode(*kind, body)
    {
        assert_eq!(DataRequest::decode(*kind, &message.body()), Ok(message));
    }
    if is_within(DATA_REPLY_KINDS)
        && let Ok(message) = DataReply::decode(*kind, body)
    {
        assert_eq!(DataReply::decode(*kind, &message.body()), Ok(message));
    }
    if let Some(list) = std::str::from_utf8(data).ok().and_then(files::parse_file_list) {
        assert_eq!(files::format_file_list(&list).as_bytes(), data);
        assert!(list.iter().all(|file| !file.name.contains('/') && file.name != ".." && file.name != "."));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let (job, subtask) = (JobUuid([7; 16]), SubtaskId(1));
    let restart = Restart { attempt: Attempt(2), step: 9 };
    let node = NodeAddress { name: "n1".into(), address: "n1:7".into(), fingerprint: String::new() };
    let from = [
        DataRequest::PutCopy {
            job,
            subtask,
            restart,
            bytes: 6,
            from: "n1".to_owned(),
            retained: vec![restart],
            is_forwarded: true,
        },
        DataRequest::ListCopies { job, below: vec![(subtask, Attempt(2))] },
        DataRequest::PushFile { hash: [8; 32], bytes: 9, uid: 10, below: vec![node] },
        DataRequest::Chunk(vec![1, 2]),
    ];
    let to = [
        DataReply::Result { index: 1, dtype: 2, layout: 3, values_per_cell: 4, bytes: 5, chunk: vec![6] },
        DataReply::Copies(vec![(subtask, restart)]),
        DataReply::Forwarded { failed: vec![("n2".into(), "away".into())] },
        DataReply::Length(Some(3)),
    ];
    let mut seeds: Vec<Vec<u8>> = from.iter().map(|m| [&[m.kind()], &m.body()[..]].concat()).collect();
    seeds.extend(to.iter().map(|m| [&[m.kind()], &m.body()[..]].concat()));
    let file = files::JobFile { hash: [3; 32], is_kernel: true, name: "kernel".into() };
    seeds.push(files::format_file_list(&[file.clone(), file]).into_bytes());
    seeds
}
