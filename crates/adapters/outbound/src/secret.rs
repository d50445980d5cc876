//! Reads credentials, and keeps them out of what viewers see.

use peermon_localfile::Access;
use peermon_model::Secret;
use std::io;
use std::path::{Path, PathBuf};
use url::Url;

/// Far more than any password, token or URL needs.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// A file with a credential could not be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {cause}", path.display())]
pub struct Error {
    path: PathBuf,
    cause: peermon_localfile::Error,
}

/// Returns the trimmed text of a file that the local configuration names.
///
/// # Errors
///
/// Fails unless it is a regular file with up to 64 KiB of text that [`Access::Configured`] allows.
pub async fn read(path: &Path) -> Result<Secret, Error> {
    let owned = path.to_path_buf();
    let read = move || {
        let bytes = peermon_localfile::read(&owned, Access::Configured, SECRET_BYTES_MAX)?;
        Ok(peermon_model::text::decode(&bytes)?.trim().into())
    };

    let result = peermon_platform::spawn_blocking(read).await;
    let result = result.unwrap_or_else(|error| Err(io::Error::other(error).into()));
    result.map_err(|cause| Error {
        path: path.into(),
        cause,
    })
}

/// Returns the scheme, host and port of a URL, or nothing if it is invalid.
///
/// Services put keys in every other part, including the user name and the path.
pub fn redact_url(text: &str) -> String {
    let Some(url) = Url::parse(text).ok().filter(Url::has_host) else {
        return String::new();
    };
    let host = url.host_str().unwrap_or_default();
    let port = url.port().map(|port| format!(":{port}"));
    let path = if url.path().len() > 1 { "/..." } else { "" };
    format!(
        "{}://{host}{}{path}",
        url.scheme(),
        port.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_origin_of_a_url_is_shown() {
        for (url, expected) in [
            ("https://key@a.org/key?key#key", "https://a.org/..."),
            ("http://[::1]:9100/?key", "http://[::1]:9100"),
            ("smtp://key:key@mail:587", "smtp://mail:587"),
            ("https://key:key@a.org:key", ""),
            ("key:key", ""),
        ] {
            assert_eq!(redact_url(url), expected);
        }
    }

    #[tokio::test]
    async fn device_is_not_a_secret() {
        let error = read(Path::new("/dev/zero")).await.expect_err("a device");
        assert_eq!(
            error.to_string(),
            "cannot read /dev/zero: not a regular file"
        );
    }
}
