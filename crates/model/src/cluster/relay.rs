//! Messages between a command and a relay, which connects it to a node. After `opened` the connection carries
//! no more frames, only the bytes between the command and that node's peer port, which are a TLS connection
//! of their own.

use super::{MessageKindSpec, SHORT_BODY_BYTES_MAX};
use crate::wire::fields::Text;
use serde::{Deserialize, Serialize};

/// The maximum length of a node's address in a request to a relay, in bytes: a host's name (RFC 1035), and a port.
pub const ADDRESS_BYTES_MAX: usize = 264;

/// The maximum length of a relay's reason for a refusal, in bytes.
const REFUSAL_TEXT_BYTES_MAX: usize = 4096;

const REQUEST_KIND: u8 = 0xc0;
const REPLY_KIND: u8 = 0xd0;

/// The message kinds that the connecting side may send to a relay.
pub const RELAY_REQUEST_KINDS: &[MessageKindSpec] = &[(REQUEST_KIND, SHORT_BODY_BYTES_MAX)];

pub const RELAY_REPLY_KINDS: &[MessageKindSpec] = &[(REPLY_KIND, SHORT_BODY_BYTES_MAX)];

/// Messages from the connecting side to a relay.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RelayConnectRequest {
    /// Asks for a connection to a node: the first and only message. Nothing else is sent before the answer.
    Connect {
        /// The node's peer port, exactly as the scheduler spells it: the relay connects to no other address.
        #[serde(with = "Text::<ADDRESS_BYTES_MAX>")]
        address: String,
    },
}

/// Messages from a relay to the connecting side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RelayConnectReply {
    /// Connected: what follows comes from the node.
    Opened,
    /// The relay did not connect, for the given reason. The connection ends.
    Refused {
        #[serde(with = "Text::<REFUSAL_TEXT_BYTES_MAX>")]
        text: String,
    },
}

impl RelayConnectRequest {
    #[must_use]
    pub fn kind(&self) -> u8 {
        REQUEST_KIND
    }
}

impl RelayConnectReply {
    #[must_use]
    pub fn kind(&self) -> u8 {
        REPLY_KIND
    }
}

crate::wire::encoding::bodies!(RelayConnectRequest, RelayConnectReply);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_messages_round_trip() {
        let connect = RelayConnectRequest::Connect { address: "n1:72".to_owned() };
        let refused = RelayConnectReply::Refused { text: "no".to_owned() };
        assert_eq!(RelayConnectRequest::decode(0xc0, &connect.body()), Ok(connect));
        assert_eq!(RelayConnectReply::decode(0xd0, &[0]), Ok(RelayConnectReply::Opened));
        assert_eq!(RelayConnectReply::decode(0xd0, &refused.body()), Ok(refused));
    }

    #[test]
    fn malformed_relay_messages_are_rejected() {
        let long = RelayConnectRequest::Connect { address: "n".repeat(ADDRESS_BYTES_MAX + 1) };
        for body in [long.body(), b"\xff".to_vec()] {
            assert!(RelayConnectRequest::decode(0xc0, &body).is_err(), "{body:?}");
        }
        assert!(
            RelayConnectRequest::decode(0xc1, &[]).is_err() && RelayConnectReply::decode(0xd2, &[]).is_err()
        );
    }
}
