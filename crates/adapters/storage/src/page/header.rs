//! The signed description of a page.

use super::Block;
use crate::error::{Error, Result};
use peermon_model::NodeId;
use peermon_page_log::PageInfo;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The author of the pages that were written without a key. The next daemon adopts them.
pub(crate) const UNSIGNED: NodeId = NodeId([0xff; 32]);
/// A header with the most ranges of numbers has 153 KiB.
pub(super) const HEADER_BYTES_MAX: usize = 192 << 10;
/// The length of the names of nodes and parts.
const NAME_BYTES_MAX: usize = 320;
/// A list of series is copied through memory. It normally has a quarter of this size at most.
pub(super) const LIST_BYTES_MAX: u64 = 16 << 20;
const SIGNATURE_BYTES: usize = 64;
/// Keeps the signature of a page from being valid for anything else.
const CONTEXT: &[u8] = b"peermon history page\0";

/// Makes and checks signatures.
pub trait Keys: Send + Sync {
    /// Signs `message` with the key of this node.
    fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES];

    /// Returns whether the node `id` has signed `message`.
    fn verify(&self, id: NodeId, message: &[u8], signature: &[u8]) -> bool;
}

/// The node that records into a store.
#[derive(Clone)]
pub struct Author {
    /// Its ID.
    pub id: NodeId,
    /// Its present name.
    pub name: String,
    /// Its key.
    pub keys: Arc<dyn Keys>,
}

/// [`PageInfo::encoding`] follows these fields, if the page has one. A later version can append others, which this
/// one ignores and passes on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) author: NodeId,
    /// The author's name when it made the page.
    pub(crate) name: String,
    pub(crate) info: PageInfo,
    /// The end of the body.
    pub(super) directory: Block,
    /// The SHA-256 of the body, after its list of series.
    pub(crate) digest: [u8; 32],
}

impl Author {
    pub(crate) fn unsigned() -> Author {
        Author {
            id: UNSIGNED,
            name: String::new(),
            keys: Arc::new(NoKeys),
        }
    }
}

impl std::fmt::Debug for Author {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Author({})", self.name)
    }
}

impl Header {
    /// Returns the signature followed by the encoded header.
    pub(crate) fn sign(&self, keys: &dyn Keys) -> Vec<u8> {
        let encoded = match self.info.encoding {
            Some(encoding) => postcard::to_vec(&(self, encoding)),
            None => postcard::to_vec(self),
        };
        let encoded = encoded.expect("headers are serialisable");
        [&keys.sign(&[CONTEXT, &encoded].concat())[..], &encoded].concat()
    }

    /// Decodes the result of [`Header::sign`], without checking the signature.
    pub(crate) fn decode(signed: &[u8]) -> Result<Header> {
        let encoded = signed.get(SIGNATURE_BYTES..).ok_or(Error::Malformed)?;
        if signed.len() > HEADER_BYTES_MAX {
            return Err(Error::Malformed);
        }
        let (mut header, rest) = postcard::take_from_bytes::<Header>(encoded)?;
        header.info.encoding = postcard::from_bytes(rest).ok();
        let is_valid = header.name.len().max(header.info.part.len()) <= NAME_BYTES_MAX
            && header.info.numbers.count() <= i64::MAX as u128
            && header.info.list_bytes() <= LIST_BYTES_MAX
            && (header.info.list_bytes() + 1..=u32::MAX.into()).contains(&header.info.bytes);
        is_valid.then_some(header).ok_or(Error::Malformed)
    }

    /// Like [`Header::decode`], but it fails unless the author has signed it.
    pub(crate) fn verify(signed: &[u8], keys: &dyn Keys) -> Result<Header> {
        let header = Header::decode(signed)?;
        let (signature, encoded) = signed.split_at(SIGNATURE_BYTES);
        match keys.verify(header.author, &[CONTEXT, encoded].concat(), signature) {
            true => Ok(header),
            false => Err(Error::Refused("its author has not signed it")),
        }
    }
}

struct NoKeys;

impl Keys for NoKeys {
    fn sign(&self, _: &[u8]) -> [u8; SIGNATURE_BYTES] {
        [0; SIGNATURE_BYTES]
    }

    fn verify(&self, _: NodeId, _: &[u8], _: &[u8]) -> bool {
        false
    }
}

pub(crate) mod digest {
    pub(crate) use ring::digest::Context;

    pub(crate) fn start() -> Context {
        Context::new(&ring::digest::SHA256)
    }

    pub(crate) fn finish(context: Context) -> [u8; 32] {
        context
            .finish()
            .as_ref()
            .try_into()
            .expect("SHA-256 has 32 bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_page_log::{Content, Level};

    #[test]
    fn ranges_of_a_header_are_limited() {
        for (count, is_valid) in [(4096, true), (4097, false)] {
            let starts = (0..count).map(|index| (1_u128 << 127) + 2 * index);
            let info = PageInfo {
                part: "a".into(),
                content: Content::Samples,
                level: Level::Hours,
                numbers: Vec::from_iter(starts.map(|start| start..start + 1)).into(),
                first: 0,
                last: 0,
                created: 0,
                rows: 1,
                bytes: 1,
                follows: 0,
                list: None,
                encoding: None,
            };
            let header = Header {
                author: UNSIGNED,
                name: "n1".into(),
                info,
                directory: Block::default(),
                digest: [0; 32],
            };
            assert_eq!(Header::decode(&header.sign(&NoKeys)).is_ok(), is_valid);
        }
    }
}
