//! Commands of clients, with the name of the client to which the state charges what they add.

use bytes::{BufMut, Bytes, BytesMut};
use rivven_transport_rpc::identity::Principal;

use super::{NAMESPACE_APPLICATION, NAMESPACE_SESSION, NAMESPACE_SYSTEM};

/// Bit of the namespace that marks a client which may use certain keys only.
const RESTRICTED: u16 = 1 << 15;

/// Client that a committed command names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client<'a> {
    /// Kind and name, such as `client/billing`.
    pub name: &'a str,
    /// Whether it may use certain keys only.
    pub is_restricted: bool,
}

/// Command of a client. The member that the client has called adds the name, so a client cannot use another one.
///
/// Encoded as the length of the name (1 byte), the name, the namespace of the command (2 bytes, little endian; the
/// highest bit marks a client that may use certain keys only), and the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCommand {
    name: Bytes,
    is_restricted: bool,
    /// Namespace, which decides how the body is decoded.
    pub namespace: u16,
    /// Encoded command.
    pub body: Bytes,
}

impl ClientCommand {
    /// Level of the feature `rivven` from which on leases and sessions belong to the client that has opened them.
    pub(crate) const OWN_LEASES_LEVEL: u32 = 5;

    /// Splits the body of a command in the namespace of clients; `None` if it is malformed.
    pub fn decode(body: &Bytes) -> Option<Self> {
        let (len, rest) = body.split_first()?;
        let (name, rest) = rest.split_at_checked((*len).into())?;
        let (namespace, _) = rest.split_first_chunk::<2>()?;
        let namespace = u16::from_le_bytes(*namespace);
        let is_restricted = namespace & RESTRICTED != 0;
        let namespace = namespace & !RESTRICTED;
        let known = matches!(
            namespace,
            NAMESPACE_SYSTEM | NAMESPACE_APPLICATION | NAMESPACE_SESSION
        );
        let valid = known && !name.is_empty() && std::str::from_utf8(name).is_ok();
        let end = 1 + name.len();
        valid.then(|| Self {
            name: body.slice(1..end),
            is_restricted,
            namespace,
            body: body.slice(end + 2..),
        })
    }

    /// Client that sent the command.
    pub fn client(&self) -> Client<'_> {
        Client {
            // Checked when the command was decoded.
            name: std::str::from_utf8(&self.name).unwrap_or_default(),
            is_restricted: self.is_restricted,
        }
    }
}

/// Encodes a command with its client. Names beyond 255 bytes are cut off, which no certificate or token has.
pub fn encode(sender: &Principal, namespace: u16, command: &[u8]) -> Bytes {
    let name = &sender.name;
    let is_restricted = sender.access.keys().is_some();
    let namespace = namespace | if is_restricted { RESTRICTED } else { 0 };
    let longest = name.len().min(u8::MAX.into());
    let name = (0..=longest).rev().find_map(|end| name.get(..end));
    let name = name.unwrap_or_default();
    let mut body = BytesMut::with_capacity(command.len() + name.len() + 3);
    body.put_u8(u8::try_from(name.len()).unwrap_or_default());
    body.put_slice(name.as_bytes());
    body.put_u16_le(namespace);
    body.put_slice(command);
    body.freeze()
}

#[cfg(test)]
mod tests {
    use rivven_transport_rpc::identity::{Access, AccessRole, KeyGrant};

    use super::*;

    #[test]
    fn a_command_is_found_behind_its_client() {
        let grants = vec![KeyGrant {
            prefix: "jobs/".into(),
            may_write: true,
        }];
        let restricted = Access::new(AccessRole::Client, grants).unwrap();
        let long = "ä".repeat(200);
        for (name, access, is_restricted) in [
            ("client/billing", Access::ADMIN, false),
            (&long, restricted, true),
        ] {
            let name = name.to_owned();
            let principal = Principal {
                name: name.clone(),
                address: None,
                access,
            };
            let body = encode(&principal, NAMESPACE_SESSION, b"put");
            let found = ClientCommand::decode(&body).unwrap();
            let client = found.client();
            assert!(name.starts_with(client.name) && client.name.len() >= name.len().min(254));
            assert_eq!(client.is_restricted, is_restricted, "{name}");
            assert_eq!(
                (found.namespace, &found.body[..]),
                (NAMESPACE_SESSION, &b"put"[..])
            );
        }
    }

    #[test]
    fn a_malformed_name_is_refused() {
        let wrong = [
            &b""[..],
            b"\0\x01\0",
            b"\x02a",
            b"\x01a\x01",
            b"\x01a\x03\0",
            b"\x01a\x09\0",
            b"\x01\xff\x01\0",
        ];
        for wrong in wrong {
            let found = ClientCommand::decode(&Bytes::copy_from_slice(wrong));
            assert_eq!(found, None, "{wrong:?}");
        }
        assert!(ClientCommand::decode(&Bytes::from_static(b"\x01a\x01\0")).is_some());
    }
}
