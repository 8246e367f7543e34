//! Messages between a command and a relay, which connects it to a node. After `opened` the connection carries
//! no more frames, only the bytes between the command and that node's peer port, which are a TLS connection
//! of their own.
//!
//! Kind 0xc0 comes from the connecting side, 0xd0 and 0xd1 from the relay.

use super::Kind;

/// The longest address, in bytes: a host's name (RFC 1035), and a port.
pub const ADDRESS_BYTES_MAX: usize = 264;

/// The longest reason, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 4096;

/// The message kinds that the connecting side may send to a relay.
pub const FROM_RELAYED: &[Kind] = &[(0xc0, "connect", ADDRESS_BYTES_MAX + 4)];

pub const TO_RELAYED: &[Kind] = &[(0xd0, "opened", 0), (0xd1, "refused", TEXT_BYTES_MAX + 4)];

/// Messages from the connecting side to a relay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromRelayed {
    /// Asks for a connection to a node: the first and only message. Nothing else is sent before the answer.
    Connect {
        /// The node's peer port, exactly as the scheduler spells it: the relay connects to no other address.
        address: String,
    },
}

/// Messages from a relay to the connecting side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToRelayed {
    /// Connected: what follows comes from the node.
    Opened,
    /// The relay did not connect, for the given reason. The connection ends.
    Refused { text: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let connect = FromRelayed::Connect { address: "n1:72".to_owned() };
        assert_eq!((connect.kind(), connect.body()), (0xc0, b"\x05\0\0\0n1:72".to_vec()));
        assert_eq!((ToRelayed::Opened.kind(), ToRelayed::Opened.body()), (0xd0, Vec::new()));
        let refused = ToRelayed::Refused { text: "no".to_owned() };
        assert_eq!((refused.kind(), refused.body()), (0xd1, b"\x02\0\0\0no".to_vec()));
        assert_eq!(FromRelayed::decode(0xc0, &connect.body()), Ok(connect));
        assert_eq!(ToRelayed::decode(0xd0, &[]), Ok(ToRelayed::Opened));
        assert_eq!(ToRelayed::decode(0xd1, &refused.body()), Ok(refused));
    }

    #[test]
    fn nothing_else_is_one() {
        let long = FromRelayed::Connect { address: "n".repeat(ADDRESS_BYTES_MAX + 1) };
        for body in [long.body(), b"\xff".to_vec()] {
            assert!(FromRelayed::decode(0xc0, &body).is_err(), "{body:?}");
        }
        assert!(FromRelayed::decode(0xc1, &[]).is_err() && ToRelayed::decode(0xd2, &[]).is_err());
    }
}
