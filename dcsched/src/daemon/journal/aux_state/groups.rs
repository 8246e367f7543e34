//! The last known groups of each user, in journal records and snapshots (docs/design/group-states.md).

use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use std::collections::{BTreeMap, BTreeSet};

pub const USER_GROUPS_RECORD_TYPE: u16 = 103;

/// For each user that was looked up: those of the groups named in dc.toml that the user was in.
#[derive(Default, Debug)]
pub struct UserGroupTable(BTreeMap<u32, BTreeSet<String>>);

fn encode_user(uid: u32, groups: &BTreeSet<String>, w: &mut ByteWriter) {
    w.u32(uid);
    w.u32(groups.len() as u32);
    groups.iter().for_each(|name| w.bytes(name.as_bytes()));
}

fn decode_user(r: &mut ByteReader<'_>) -> Result<(u32, BTreeSet<String>), DecodeError> {
    let uid = r.u32()?;
    let names = (0..r.count(4)?).map(|_| Ok(String::from_utf8_lossy(r.bytes()?).into_owned()));
    Ok((uid, names.collect::<Result<_, DecodeError>>()?))
}

impl UserGroupTable {
    /// The record that replaces a user's groups.
    pub fn record(uid: u32, groups: &BTreeSet<String>) -> (u16, Vec<u8>) {
        let mut w = ByteWriter::new();
        encode_user(uid, groups, &mut w);
        (USER_GROUPS_RECORD_TYPE, w.bytes)
    }

    pub fn on_aux_record(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(payload);
        self.0.extend([decode_user(r)?]);
        r.expect_end()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn groups_of(&self, uid: u32) -> Option<&BTreeSet<String>> {
        self.0.get(&uid)
    }

    pub fn members_by_group(&self) -> BTreeMap<&str, Vec<u32>> {
        let mut members: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for (uid, groups) in &self.0 {
            groups.iter().for_each(|name| members.entry(name).or_default().push(*uid));
        }
        members
    }

    pub fn encode(&self, w: &mut ByteWriter) {
        w.u32(self.0.len() as u32);
        self.0.iter().for_each(|(uid, groups)| encode_user(*uid, groups, w));
    }

    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        (0..r.count(8)?).map(|_| decode_user(r)).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_groups_record_has_golden_bytes() {
        let record = UserGroupTable::record(5, &["a".to_owned(), "hpc".to_owned()].into());
        assert_eq!(record, (103, b"\x05\0\0\0\x02\0\0\0\x01\0\0\0a\x03\0\0\0hpc".to_vec()));
    }
}
