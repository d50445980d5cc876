//! Receives the XDR datagrams of gmetric and gmond.

use super::{Metadata, NoOptions};
use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::env::{DATAGRAM_BYTES_MAX, Env};
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use std::collections::HashMap;

pub(crate) const KIND: Kind = Kind {
    name: "gmetric",
    mode: Mode::Listen { port: 8649 },
    credentials: |_| None,
    metrics: &["ganglia.*"],
    build,
};

/// Bounds the memory of one entry of metadata.
const NAME_BYTES_MAX: usize = 255;
const SLOPE_POSITIVE: u32 = 1;

/// The metadata by host and metric, which arrives before the values.
#[derive(Default)]
struct Gmetric(HashMap<(String, String), Metadata>);

struct Message {
    host: String,
    name: String,
    body: Body,
}

enum Body {
    Metadata(Metadata),
    Value(String),
    Request,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let NoOptions {} = spec.options()?;
    Ok(Box::<Gmetric>::default())
}

#[async_trait]
impl Source for Gmetric {
    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let socket = env.bind_udp()?;
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let (datagram, sender) = env.receive(&socket, &mut buffer).await?;
            match decode(datagram) {
                Some(message) => self.handle(message, env),
                None => env.warn(format!(
                    "a datagram from {} is not in the format of Ganglia 3.1 or later",
                    sender.ip()
                )),
            }
        }
    }
}

impl Gmetric {
    fn handle(&mut self, message: Message, env: &Env) {
        let key = (message.host, message.name);
        match message.body {
            Body::Metadata(metadata) => {
                // Senders repeat their metadata, so the entries that are in use return.
                if self.0.len() >= 2 * env.spec().series_max && !self.0.contains_key(&key) {
                    self.0.clear();
                }
                self.0.insert(key, metadata);
            }
            Body::Value(value) => {
                let (host, name) = &key;
                let result = match self.0.get(&key) {
                    Some(metadata) => metadata.report(env, host, name, &value),
                    None => Err(RunError::Input(format!(
                        "no metadata from {host} yet; set send_metadata_interval in gmond.conf"
                    ))),
                };
                result.unwrap_or_else(|error| env.warn(error));
            }
            Body::Request => {}
        }
    }
}

fn decode(datagram: &[u8]) -> Option<Message> {
    let mut xdr = Xdr(datagram);
    let id = xdr.word()?;
    let mut host = xdr.string()?;
    let mut name = xdr.string()?;
    if host.len().max(name.len()) > NAME_BYTES_MAX {
        return None;
    }
    // A message on behalf of another host has `IP:HOST`, and may have `METRIC:HOST`.
    if xdr.word()? != 0 {
        host = host.rsplit(':').next()?.into();
        name = name.split(':').next()?.into();
    }

    let body = match id {
        128 => {
            let kind = xdr.string()?;
            let _name = xdr.string()?;
            let units = xdr.string()?;
            Body::Metadata(Metadata::new(&kind, &units, xdr.word()? == SLOPE_POSITIVE))
        }
        136 => Body::Request,
        _ => {
            let _format = xdr.string()?;
            Body::Value(match id {
                129 | 132 => xdr.word()?.to_string(),
                130 | 131 => xdr.word()?.cast_signed().to_string(),
                133 => xdr.string()?,
                134 => f32::from_bits(xdr.word()?).to_string(),
                135 => f64::from_be_bytes(xdr.array()?).to_string(),
                _ => return None,
            })
        }
    };
    Some(Message { host, name, body })
}

/// The unread part of a message in the format of RFC 4506.
struct Xdr<'a>(&'a [u8]);

impl Xdr<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn word(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn string(&mut self) -> Option<String> {
        let length = self.word()? as usize;
        let padded = self.0.split_off(..length.checked_next_multiple_of(4)?)?;
        Some(String::from_utf8_lossy(&padded[..length]).into())
    }
}

/// See [`crate::fuzzing`].
pub(crate) fn fuzz(env: &Env, datagrams: &[&[u8]]) {
    let mut gmetric = Gmetric::default();
    for message in datagrams.iter().filter_map(|datagram| decode(datagram)) {
        gmetric.handle(message, env);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values that gmond 3.7.2 sent.
    const CAPTURED: [(&str, &str, &str); 3] = [
        (
            "0000008100000002766d0000000000076370755f6e756d0000000000000000032568750000000002",
            "cpu_num",
            "2",
        ),
        (
            "0000008600000002766d0000000000086c6f61645f6f6e650000000000000004252e32663feccccd",
            "load_one",
            "1.85",
        ),
        (
            "0000008700000002766d0000000000096469736b5f667265650000000000000000000004252e33664054\
             2d2289281889",
            "disk_free",
            "80.70523",
        ),
    ];

    #[test]
    fn captured_values_decode_only_when_complete() {
        for (hex, name, start) in CAPTURED {
            let byte = |i| u8::from_str_radix(&hex[2 * i..2 * i + 2], 16).unwrap();
            let bytes: Vec<u8> = (0..hex.len() / 2).map(byte).collect();
            let message = decode(&bytes).unwrap();
            assert_eq!((&*message.host, &*message.name), ("vm", name));
            assert!(matches!(message.body, Body::Value(value) if value.starts_with(start)));
            assert!((0..bytes.len()).all(|length| decode(&bytes[..length]).is_none()));
        }
    }
}
