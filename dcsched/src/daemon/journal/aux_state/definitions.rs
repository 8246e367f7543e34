//! The accounts, users and QOS that commands have defined, in journal records and snapshots
//! (docs/formats/journal-format.md).

use crate::site_policy::merge::CommandDefinitions;
use dc_model::cluster::definitions::{Definition, DefinitionChange};
use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::stored::StoredFormat;
use std::sync::Arc;

pub const DEFINITIONS_RECORD_TYPE: u16 = 104;

#[derive(Clone, Default, Debug)]
pub struct DefinitionTable {
    /// The number of records so far.
    version: u64,
    /// The thread that builds the policy shares these.
    definitions: Arc<CommandDefinitions>,
}

impl DefinitionTable {
    pub fn record(changes: &Vec<DefinitionChange>) -> (u16, Vec<u8>) {
        (DEFINITIONS_RECORD_TYPE, <StoredFormat as ByteLayout<Vec<DefinitionChange>>>::to_bytes(changes))
    }

    pub fn on_aux_record(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        self.apply(<StoredFormat as ByteLayout<Vec<DefinitionChange>>>::from_bytes(payload)?);
        Ok(())
    }

    pub fn apply(&mut self, changes: Vec<DefinitionChange>) {
        self.version += 1;
        let definitions = Arc::make_mut(&mut self.definitions);
        for change in changes {
            match change {
                DefinitionChange::Put(definition) => definitions.insert(definition.key(), definition),
                DefinitionChange::Remove(key) => definitions.remove(&key),
            };
        }
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn definitions(&self) -> &Arc<CommandDefinitions> {
        &self.definitions
    }

    pub fn encode(&self, w: &mut ByteWriter) {
        w.u64(self.version);
        w.u32(self.definitions.len() as u32);
        for definition in self.definitions.values() {
            <StoredFormat as ByteLayout<Definition>>::put(definition, w);
        }
    }

    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let version = r.u64()?;
        let all: Vec<Definition> = StoredFormat::get(r)?;
        let definitions = all.into_iter().map(|definition| (definition.key(), definition)).collect();
        Ok(Self { version, definitions: Arc::new(definitions) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::cluster::definitions::{AccountDefinition, DefinitionKey, QosDefinition, UserDefinition};
    use dc_model::cluster::{LimitResource, LimitScope};

    #[test]
    fn definitions_have_golden_bytes() {
        let mut user = UserDefinition::new("u".to_owned(), "a".to_owned());
        user.limits.add(LimitScope::User, LimitResource::GpusOfType("t".to_owned()), 2);
        let changes = vec![
            DefinitionChange::Put(Definition::Qos(QosDefinition::new("q".to_owned()))),
            DefinitionChange::Put(Definition::Account(AccountDefinition::new("a".to_owned()))),
            DefinitionChange::Put(Definition::User(user)),
            DefinitionChange::Remove(DefinitionKey::Qos("q".to_owned())),
        ];
        let (kind, payload) = DefinitionTable::record(&changes);
        let hex = data_encoding::HEXLOWER.encode(&payload);
        let golden = [
            "04000000",
            "0101 23000000 0100000071 00000000 0100000000 00 00 0000000000000000 00000000 00 00 01 00000000",
            "0102 2b000000 0100000061 00 00000000 00000000 0100000000 00000000 0100000000000000 000000 000000 01 00000000 00",
            "0103 2a000000 0100000075 0100000061 00 0100000000000000 000000 01000000 020a0100000074 0200000000000000 01",
            "0201 0100000071",
        ];
        assert_eq!((kind, hex), (104, golden.concat().replace(' ', "")));
        let mut table = DefinitionTable::default();
        table.on_aux_record(&payload).unwrap();
        assert_eq!((table.version(), table.definitions().len()), (1, 2));
    }
}
