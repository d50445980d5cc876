//! A release: an executable with a minisign signature whose trusted comment describes it.

use data_encoding::HEXLOWER;
use minisign_verify::{PublicKey, Signature};
use ring::digest::{SHA256, digest};
use semver::Version;
use serde::{Deserialize, Serialize};
use std::env::consts::ARCH;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The largest release, which bounds the disk space that a peer or server can fill.
pub(crate) const RELEASE_BYTES_MAX: u64 = 512 << 20;
pub(crate) const SIGNATURE_BYTES_MAX: usize = 2048;
/// Keeps a node's progress within the size of a record extension.
const COMMENT_BYTES_MAX: usize = 80;

/// What a signature claims. None of it is authentic until [`Release::verify`] succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Release {
    pub(crate) version: Version,
    /// As in [`ARCH`].
    pub(crate) architecture: String,
    signature: String,
}

impl Release {
    /// Returns a name that is unique to the signature and safe in paths.
    pub(crate) fn id(&self) -> String {
        HEXLOWER.encode(&digest(&SHA256, self.signature.as_bytes()).as_ref()[..8])
    }

    /// Checks, without the file, that the signature names one of `keys`.
    pub(crate) fn check_key(&self, keys: &[PublicKey]) -> Result<(), String> {
        find_key(keys, &decode(&self.signature)?).map(drop)
    }

    /// Checks the file against the signature and the architecture that it claims. Blocks.
    pub(crate) fn verify(&self, path: &Path, keys: &[PublicKey]) -> Result<(), String> {
        let signature = decode(&self.signature)?;
        let key = find_key(keys, &signature)?;
        let mut verifier = key.verify_stream(&signature).map_err(|e| e.to_string())?;

        let unreadable = |error: io::Error| format!("cannot read {}: {error}", path.display());
        let mut file = File::open(path).map_err(unreadable)?;
        let mut buffer = vec![0; 64 << 10];
        loop {
            match file.read(&mut buffer).map_err(unreadable)? {
                0 => break,
                length => verifier.update(&buffer[..length]),
            }
        }
        verifier.finalize().map_err(
            |_| "the release does not match its signature; it was altered or is incomplete",
        )?;

        let machines = elf_machine(path).zip(elf_machine(Path::new("/proc/self/exe")));
        if self.architecture == ARCH && machines.is_some_and(|(theirs, ours)| theirs != ours) {
            return Err(format!(
                "the release is signed for {ARCH} but built for another architecture"
            ));
        }
        Ok(())
    }
}

impl TryFrom<String> for Release {
    type Error = String;

    fn try_from(signature: String) -> Result<Release, String> {
        let decoded = decode(&signature)?;
        let comment = decoded.trusted_comment();
        let words: Vec<_> = comment.split_whitespace().collect();
        if let ["peermon", version, architecture] = words[..]
            && comment.len() <= COMMENT_BYTES_MAX
            && let Ok(version) = version.parse()
        {
            return Ok(Release {
                version,
                architecture: architecture.into(),
                signature,
            });
        }
        Err(format!(
            "the trusted comment {comment:?} does not describe a release; sign it with \
             `minisign -S -m FILE -t 'peermon 1.2.3 {ARCH}'`"
        ))
    }
}

impl From<Release> for String {
    fn from(release: Release) -> String {
        release.signature
    }
}

fn decode(signature: &str) -> Result<Signature, String> {
    Some(signature)
        .filter(|text| text.len() <= SIGNATURE_BYTES_MAX)
        .and_then(|text| Signature::decode(text).ok())
        .ok_or_else(|| "invalid signature; use the .minisig file that minisign writes".into())
}

fn find_key<'a>(keys: &'a [PublicKey], signature: &Signature) -> Result<&'a PublicKey, String> {
    for key in keys {
        match key.verify_stream(signature) {
            Ok(_) => return Ok(key),
            Err(minisign_verify::Error::UnsupportedLegacyMode) => {
                return Err("the signature has the legacy format; sign without -l".into());
            }
            Err(_) => {}
        }
    }
    Err("the release is signed by a key that is not in update.keys".into())
}

/// Returns the class, byte order and machine of an ELF file, or `None` for other files.
fn elf_machine(path: &Path) -> Option<[u8; 4]> {
    let mut header = [0; 20];
    File::open(path).ok()?.read_exact(&mut header).ok()?;
    let machine = [header[4], header[5], header[18], header[19]];
    header.starts_with(b"\x7fELF").then_some(machine)
}

#[cfg(test)]
impl Release {
    /// Returns a release with a well-formed signature that no key verifies.
    pub(crate) fn unsigned(comment: &str) -> Result<Release, String> {
        let encode = |bytes: &[u8]| data_encoding::BASE64.encode(bytes);
        let signature = encode(&[b"ED".as_slice(), &[0; 72]].concat());
        let global = encode(&[0; 64]);
        format!("untrusted comment: test\n{signature}\ntrusted comment: {comment}\n{global}\n")
            .try_into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusted_comment_must_describe_a_release() {
        let release = Release::unsigned("peermon 1.2.3-rc.1 aarch64").expect("valid");
        assert_eq!(release.version.to_string(), "1.2.3-rc.1");
        assert_eq!(release.architecture, "aarch64");

        for comment in [
            "timestamp:1 file:peermon hashed",
            "other 1.2.3 x86_64",
            "peermon 1.2 x86_64",
            "peermon 1.2.3",
        ] {
            assert!(Release::unsigned(comment).is_err(), "{comment}");
        }
    }
}
