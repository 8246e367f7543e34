//! What both ends of X11 forwarding need of X's formats: the first message of a client, and authority files.

/// The one kind of authorization that is forwarded.
const COOKIE_PROTOCOL: &[u8] = b"MIT-MAGIC-COOKIE-1";
pub const COOKIE_BYTES: usize = 16;
/// The start of a client's first message: the byte order, an unused byte, and the protocol's version.
pub const SETUP_PREFIX_BYTES: usize = 6;
/// The size of the fixed part of a client's first message, which the padded name and data of the authorization follow.
pub const SETUP_HEADER_BYTES: usize = 12;

/// The families of addresses in an authority file.
pub const FAMILY_IPV4: u16 = 0;
pub const FAMILY_IPV6: u16 = 6;
/// The address is a host's name, and stands for its Unix sockets and loopback addresses.
pub const FAMILY_LOCAL: u16 = 256;
pub const FAMILY_ANY: u16 = 65535;

pub type X11SetupPrefix = [u8; SETUP_PREFIX_BYTES];

fn in_client_order(prefix: &X11SetupPrefix, number: usize) -> [u8; 2] {
    if prefix[0] == b'B' { (number as u16).to_be_bytes() } else { (number as u16).to_le_bytes() }
}

fn extend_padded(message: &mut Vec<u8>, bytes: &[u8]) {
    message.extend(bytes);
    message.resize(message.len().next_multiple_of(4), 0);
}

/// The first message of a client that has this cookie; an empty one means no authorization.
#[must_use]
pub fn setup_message(prefix: &X11SetupPrefix, cookie: &[u8]) -> Vec<u8> {
    let name = if cookie.is_empty() { &[] } else { COOKIE_PROTOCOL };
    let mut message = prefix.to_vec();
    message.extend([name.len(), cookie.len(), 0].map(|it| in_client_order(prefix, it)).as_flattened());
    extend_padded(&mut message, name);
    extend_padded(&mut message, cookie);
    message
}

/// A server's refusal of a client's first message. The client prints `reason`.
#[must_use]
pub fn setup_refusal(prefix: &X11SetupPrefix, reason: &str) -> Vec<u8> {
    let mut message = vec![0, reason.len() as u8];
    message.extend(&prefix[2..]);
    message.extend(in_client_order(prefix, reason.len().div_ceil(4)));
    extend_padded(&mut message, reason.as_bytes());
    message
}

/// An entry of an authority file.
#[must_use]
pub fn authority_entry(family: u16, address: &[u8], display: u16, cookie: &[u8]) -> Vec<u8> {
    let mut entry = family.to_be_bytes().to_vec();
    for field in [address, display.to_string().as_bytes(), COOKIE_PROTOCOL, cookie] {
        entry.extend((field.len() as u16).to_be_bytes());
        entry.extend(field);
    }
    entry
}

/// The first cookie in an authority file for the display with this number at this address. As in libXau, a truncated
/// entry ends the file.
#[must_use]
pub fn find_cookie<'a>(mut file: &'a [u8], family: u16, address: &[u8], display: u16) -> Option<&'a [u8]> {
    fn number(file: &mut &[u8]) -> Option<u16> {
        Some(u16::from_be_bytes(file.split_off(..2)?.try_into().ok()?))
    }
    let display = display.to_string();
    loop {
        let its_family = number(&mut file)?;
        let mut field = || number(&mut file).and_then(|length| file.split_off(..usize::from(length)));
        let [its_address, its_display, name, cookie] = [field()?, field()?, field()?, field()?];
        let is_host = its_family == FAMILY_ANY || (its_family, its_address) == (family, address);
        if is_host && (its_display.is_empty() || its_display == display.as_bytes()) && name == COOKIE_PROTOCOL
        {
            return Some(cookie);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_is_that_of_the_host_and_display() {
        let file = [
            authority_entry(FAMILY_LOCAL, b"other", 10, b"a"),
            authority_entry(FAMILY_LOCAL, b"here", 1, b"b"),
            authority_entry(FAMILY_LOCAL, b"here", 10, b"c"),
            authority_entry(FAMILY_ANY, b"", 11, b"d"),
        ]
        .concat();
        let find = |length: usize, display| find_cookie(&file[..length], FAMILY_LOCAL, b"here", display);
        assert_eq!([10, 11, 12].map(|it| find(file.len(), it)), [Some(&b"c"[..]), Some(b"d"), None]);
        assert!((0..file.len()).all(|length| find(length, 11).is_none()));
    }

    #[test]
    fn setup_message_has_the_byte_order_of_its_client() {
        assert_eq!(setup_message(b"l\0\x0b\0\0\0", b""), b"l\0\x0b\0\0\0\0\0\0\0\0\0");
        let wanted = b"B\0\0\x0b\0\0\0\x12\0\x02\0\0MIT-MAGIC-COOKIE-1\0\0ab\0\0";
        assert_eq!(setup_message(b"B\0\0\x0b\0\0", b"ab"), wanted);
    }
}
