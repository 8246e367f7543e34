//! Transactions in the gateway's JSON: bytes are base64, numbers are strings, and defaults are left out.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// The condition of a transaction: the key has this value, or is missing if `value` is `None`.
#[derive(Clone, Copy, Debug)]
pub struct Guard<'a> {
    pub key: &'a str,
    pub value: Option<&'a [u8]>,
}

/// One operation of an etcd transaction. Key ranges include `from` and exclude `to`.
#[derive(Clone, Copy, Debug)]
pub enum Op<'a> {
    Get(&'a str),
    /// The first `limit` keys; 0 means all.
    List {
        from: &'a str,
        to: &'a str,
        limit: u32,
    },
    /// The first key, without its value. A `to` of one zero byte means no end.
    FirstKey {
        from: &'a str,
        to: &'a str,
    },
    Put(&'a str, &'a [u8]),
    Delete {
        from: &'a str,
        to: &'a str,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pair {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    pub guard_held: bool,
    pub revision: u64,
    /// The keys and values read, for each operation.
    pub read: Vec<Vec<Pair>>,
}

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn request(guard: Option<Guard<'_>>, then: &[Op<'_>], otherwise: &[Op<'_>]) -> Value {
    let compare = guard.map(|Guard { key, value }| match value {
        Some(value) => json!({ "key": encoded(key), "target": "VALUE", "value": encoded(value) }),
        None => json!({ "key": encoded(key), "target": "VERSION", "version": "0" }),
    });
    let of = |op: &Op<'_>| match *op {
        Op::Get(key) => json!({ "request_range": { "key": encoded(key) } }),
        Op::List { from, to, limit } => {
            json!({ "request_range": { "key": encoded(from), "range_end": encoded(to), "limit": limit } })
        }
        Op::FirstKey { from, to } => {
            let range =
                json!({ "key": encoded(from), "range_end": encoded(to), "limit": 1, "keys_only": true });
            json!({ "request_range": range })
        }
        Op::Put(key, value) => json!({ "request_put": { "key": encoded(key), "value": encoded(value) } }),
        Op::Delete { from, to } => {
            json!({ "request_delete_range": { "key": encoded(from), "range_end": encoded(to) } })
        }
    };
    let all = |ops: &[Op<'_>]| ops.iter().map(of).collect::<Vec<_>>();
    json!({ "compare": compare.as_slice(), "success": all(then), "failure": all(otherwise) })
}

pub(crate) fn reply(answer: &Value) -> Option<Reply> {
    let bytes = |value: &Value| STANDARD.decode(value.as_str().unwrap_or_default()).ok();
    let pair = |it: &Value| Some(Pair { key: bytes(&it["key"])?, value: bytes(&it["value"])? });
    let read = |it: &Value| items(&it["response_range"]["kvs"]).map(pair).collect();
    Some(Reply {
        guard_held: answer["succeeded"] == true,
        revision: answer["header"]["revision"].as_str()?.parse().ok()?,
        read: items(&answer["responses"]).map(read).collect::<Option<_>>()?,
    })
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
