//! Transactions in the gateway's JSON: bytes are base64, numbers are strings, and defaults are left out.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// The condition of a transaction: the key has this value, or is missing if `value` is `None`.
#[derive(Clone, Copy, Debug)]
pub struct TxnGuard<'a> {
    pub key: &'a str,
    pub value: Option<&'a [u8]>,
}

/// One operation of an etcd transaction. Key ranges include `from` and exclude `to`.
#[derive(Clone, Copy, Debug)]
pub enum TxnOp<'a> {
    Get(&'a str),
    /// Reads the first `limit` keys of the range; 0 means all.
    List {
        from: &'a str,
        to: &'a str,
        limit: u32,
    },
    /// Reads the first key that the range had at a revision, without its value. A `to` of one zero byte means no end.
    FirstKey {
        from: &'a str,
        to: &'a str,
        revision: u64,
    },
    Put(&'a str, &'a [u8]),
    Delete {
        from: &'a str,
        to: &'a str,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdKeyValue {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TxnReply {
    pub guard_held: bool,
    pub revision: u64,
    /// The keys and values read, for each operation.
    pub read_results: Vec<Vec<EtcdKeyValue>>,
}

fn to_base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn encode_request(
    guard: Option<TxnGuard<'_>>,
    then: &[TxnOp<'_>],
    otherwise: &[TxnOp<'_>],
) -> Value {
    let compare = guard.map(|TxnGuard { key, value }| match value {
        Some(value) => json!({ "key": to_base64(key), "target": "VALUE", "value": to_base64(value) }),
        None => json!({ "key": to_base64(key), "target": "VERSION", "version": "0" }),
    });
    let encode_op = |op: &TxnOp<'_>| match *op {
        TxnOp::Get(key) => json!({ "request_range": { "key": to_base64(key) } }),
        TxnOp::List { from, to, limit } => {
            json!({ "request_range": { "key": to_base64(from), "range_end": to_base64(to), "limit": limit } })
        }
        TxnOp::FirstKey { from, to, revision } => {
            let (key, end) = (to_base64(from), to_base64(to));
            let range =
                json!({ "key": key, "range_end": end, "limit": 1, "keys_only": true, "revision": revision });
            json!({ "request_range": range })
        }
        TxnOp::Put(key, value) => {
            json!({ "request_put": { "key": to_base64(key), "value": to_base64(value) } })
        }
        TxnOp::Delete { from, to } => {
            json!({ "request_delete_range": { "key": to_base64(from), "range_end": to_base64(to) } })
        }
    };
    let all = |ops: &[TxnOp<'_>]| ops.iter().map(encode_op).collect::<Vec<_>>();
    json!({ "compare": compare.as_slice(), "success": all(then), "failure": all(otherwise) })
}

pub(crate) fn decode_reply(answer: &Value) -> Option<TxnReply> {
    let bytes = |value: &Value| STANDARD.decode(value.as_str().unwrap_or_default()).ok();
    let pair = |it: &Value| Some(EtcdKeyValue { key: bytes(&it["key"])?, value: bytes(&it["value"])? });
    let read = |it: &Value| json_array_items(&it["response_range"]["kvs"]).map(pair).collect();
    Some(TxnReply {
        guard_held: answer["succeeded"] == true,
        revision: answer["header"]["revision"].as_str()?.parse().ok()?,
        read_results: json_array_items(&answer["responses"]).map(read).collect::<Option<_>>()?,
    })
}

pub(crate) fn json_array_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
