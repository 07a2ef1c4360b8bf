//! QUIC sessions without cryptography, for runs with hundreds of nodes: each pair of them shakes hands.
//!
//! ```text
//!   client                            server
//!   Initial:    name, parameters  ->
//!                                 <-  Initial:    name, parameters
//!                                 <-  Handshake:  finished
//!   Handshake:  finished          ->
//! ```
//!
//! These are the flights of TLS (RFC 9001, section 4.1.5), so a handshake takes as many round trips. Each packet ends
//! with a checksum of the length of TLS's tag: packets keep their size, and QUIC drops damaged ones. A node accepts
//! any name that a peer sends.

use std::{any::Any, sync::Arc};

use bytes::BytesMut;
use datad_gossip::{internal::world::Sessions, key::NodeName};
use quinn_proto::{
    ConnectError, ConnectionId, Side, TransportError,
    crypto::{
        ClientConfig, CryptoError, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig,
        Session, UnsupportedVersion,
    },
    transport_parameters::TransportParameters,
};

const TAG_BYTES: usize = 16;
/// The positions of the fields in what one side sends. Each field follows a byte with its length.
const NAME: usize = 0;
const PARAMETERS: usize = 1;
const FINISHED: usize = 2;

/// The sessions of the node with this name.
#[must_use]
pub fn sessions(name: &NodeName) -> Sessions {
    let config = Arc::new(Config(name.clone()));
    (config.clone(), config)
}

struct Config(NodeName);

impl Config {
    fn session(&self, side: Side, parameters: &TransportParameters) -> Box<dyn Session> {
        let mut hello = Vec::new();
        let mut encoded = Vec::new();
        parameters.write(&mut encoded);
        put_field(&mut hello, self.0.as_str().as_bytes());
        put_field(&mut hello, &encoded);
        Box::new(Plaintext { side, space: Space::Initial, hello, received: Vec::new() })
    }
}

impl ClientConfig for Config {
    fn start_session(
        self: Arc<Self>,
        _version: u32,
        _server_name: &str,
        parameters: &TransportParameters,
    ) -> Result<Box<dyn Session>, ConnectError> {
        Ok(self.session(Side::Client, parameters))
    }
}

impl ServerConfig for Config {
    fn initial_keys(&self, _version: u32, _id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        Ok(keys())
    }

    fn retry_tag(&self, _version: u32, _id: &ConnectionId, packet: &[u8]) -> [u8; TAG_BYTES] {
        tag(0, packet, &[])
    }

    fn start_session(self: Arc<Self>, _version: u32, parameters: &TransportParameters) -> Box<dyn Session> {
        self.session(Side::Server, parameters)
    }
}

/// The packet number space in which a side writes.
#[derive(Clone, Copy)]
enum Space {
    Initial,
    Handshake,
    Data,
}

struct Plaintext {
    side: Side,
    space: Space,
    /// Name and parameters, until they are sent.
    hello: Vec<u8>,
    received: Vec<u8>,
}

impl Plaintext {
    /// The peer's field at this position, once it has arrived whole.
    fn field(&self, position: usize) -> Option<&[u8]> {
        let mut field = &[][..];
        let mut rest = self.received.as_slice();
        for _ in 0..=position {
            let (length, after) = rest.split_first()?;
            (field, rest) = after.split_at_checked(usize::from(*length))?;
        }
        Some(field)
    }

    fn has_hello(&self) -> bool {
        self.field(PARAMETERS).is_some()
    }
}

fn put_field(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.push(u8::try_from(field.len()).expect("names and transport parameters are short"));
    bytes.extend(field);
}

impl Session for Plaintext {
    fn read_handshake(&mut self, bytes: &[u8]) -> Result<bool, TransportError> {
        let had_hello = self.has_hello();
        self.received.extend(bytes);
        Ok(self.has_hello() && !had_hello)
    }

    fn write_handshake(&mut self, bytes: &mut Vec<u8>) -> Option<Keys> {
        if self.side.is_client() || self.has_hello() {
            bytes.extend(std::mem::take(&mut self.hello));
        }
        self.space = match self.space {
            Space::Initial if self.has_hello() => Space::Handshake,
            Space::Handshake if self.side.is_server() || !self.is_handshaking() => {
                put_field(bytes, &[]);
                Space::Data
            }
            _ => return None,
        };
        Some(keys())
    }

    fn is_handshaking(&self) -> bool {
        self.field(FINISHED).is_none()
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        self.has_hello().then(|| Box::new(()) as _)
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        let name = str::from_utf8(self.field(NAME)?).ok()?;
        Some(Box::new(NodeName::new(name).ok()?))
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        let read = |mut bytes| TransportParameters::read(self.side, &mut bytes);
        Ok(self.field(PARAMETERS).map(read).transpose()?)
    }

    fn initial_keys(&self, _id: &ConnectionId, _side: Side) -> Keys {
        keys()
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        Some(keys().packet)
    }

    fn is_valid_retry(&self, _id: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        verified(0, header, payload).is_some()
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        None
    }

    fn early_data_accepted(&self) -> Option<bool> {
        None
    }

    fn export_keying_material(&self, _: &mut [u8], _: &[u8], _: &[u8]) -> Result<(), ExportKeyingMaterialError> {
        Err(ExportKeyingMaterialError)
    }
}

/// Takes the place of every key.
struct Checksum;

fn keys() -> Keys {
    Keys {
        header: KeyPair { local: Box::new(Checksum), remote: Box::new(Checksum) },
        packet: KeyPair { local: Box::new(Checksum), remote: Box::new(Checksum) },
    }
}

fn tag(number: u64, header: &[u8], body: &[u8]) -> [u8; TAG_BYTES] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(header);
    sum.update(body);
    (u128::from(number) << 64 | u128::from(sum.finalize())).to_le_bytes()
}

/// The payload without its tag, if the tag is right.
fn verified<'p>(number: u64, header: &[u8], payload: &'p [u8]) -> Option<&'p [u8]> {
    let (body, sent) = payload.split_last_chunk()?;
    (*sent == tag(number, header, body)).then_some(body)
}

impl PacketKey for Checksum {
    fn encrypt(&self, number: u64, packet: &mut [u8], _header_bytes: usize) {
        let (packet, end) = packet.split_last_chunk_mut().expect("quinn leaves space for the tag");
        *end = tag(number, packet, &[]);
    }

    fn decrypt(&self, number: u64, header: &[u8], payload: &mut BytesMut) -> Result<(), CryptoError> {
        let length = verified(number, header, payload).ok_or(CryptoError)?.len();
        payload.truncate(length);
        Ok(())
    }

    fn tag_len(&self) -> usize {
        TAG_BYTES
    }

    fn confidentiality_limit(&self) -> u64 {
        u64::MAX
    }

    fn integrity_limit(&self) -> u64 {
        u64::MAX
    }
}

impl HeaderKey for Checksum {
    fn decrypt(&self, _offset: usize, _packet: &mut [u8]) {}

    fn encrypt(&self, _offset: usize, _packet: &mut [u8]) {}

    /// As with TLS, so that quinn pads short packets in the same way.
    fn sample_size(&self) -> usize {
        TAG_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_with_any_changed_byte_is_dropped() {
        let mut packet = [b"headbody".as_slice(), &[0; TAG_BYTES]].concat();
        PacketKey::encrypt(&Checksum, 7, &mut packet, 4);
        assert_eq!(verified(7, &packet[..4], &packet[4..]), Some(b"body".as_slice()));
        assert_eq!(verified(8, &packet[..4], &packet[4..]), None);
        for place in 0..packet.len() {
            let mut damaged = packet.clone();
            damaged[place] ^= 1;
            assert_eq!(verified(7, &damaged[..4], &damaged[4..]), None, "byte {place}");
        }
    }
}
