//! The certificate of the HTTPS listeners.

use peermon_localfile::write_durably_with;
use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Time between checks for a renewed certificate.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The PEM files of a certificate chain and its private key.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The chain, starting with the server's certificate.
    pub chain: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl Certificate {
    /// Returns the self-signed certificate in `dir`. If there is none, creates one for `names`,
    /// which are host names and IP addresses.
    ///
    /// # Errors
    ///
    /// Fails if a name is not ASCII or the files cannot be written.
    pub fn self_signed(dir: &Path, names: Vec<String>) -> io::Result<Certificate> {
        let files = Certificate {
            chain: dir.join("https.crt"),
            key: dir.join("https.key"),
        };
        if files.chain.exists() && files.key.exists() {
            return Ok(files);
        }

        let key = rcgen::KeyPair::generate().map_err(io::Error::other)?;
        let subject = format!(
            "peermon on {}",
            names.first().map_or("localhost", String::as_str)
        );
        let mut params = rcgen::CertificateParams::new(names).map_err(io::Error::other)?;
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, subject);
        let certificate = params.self_signed(&key).map_err(io::Error::other)?;

        write_durably_with(
            &files.key,
            key.serialize_pem().as_bytes(),
            0o600,
            |_| Ok(()),
        )?;
        write_durably_with(
            &files.chain,
            certificate.pem().as_bytes(),
            0o644,
            |_| Ok(()),
        )?;
        Ok(files)
    }

    /// Reads the files and checks that they belong together.
    #[allow(deprecated, reason = "the post-quantum provider needs aws-lc")]
    pub(crate) fn load(&self) -> Result<Arc<ServerConfig>, String> {
        let chain_path = self.chain.display();
        let key_path = self.key.display();
        let chain = read_pem(&self.chain)
            .and_then(|pem| {
                CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()
            })
            .map_err(|error| format!("cannot read the certificate {chain_path}: {error}"))?;
        let key = read_pem(&self.key)
            .and_then(|pem| PrivateKeyDer::from_pem_slice(pem.as_bytes()))
            .map_err(|error| format!("cannot read the private key {key_path}: {error}"))?;

        ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map(Arc::new)
            .map_err(|error| format!("cannot use {chain_path} with the key {key_path}: {error}"))
    }

    /// Publishes the certificate whenever the files change, until no listener is left.
    pub(crate) async fn reload(self, current: watch::Sender<Arc<ServerConfig>>) {
        let mut seen = [None, None];
        while tokio::time::timeout(RELOAD_INTERVAL, current.closed())
            .await
            .is_err()
        {
            let files = self.clone();
            let current = current.clone();
            let check = move || {
                let contents = [&files.chain, &files.key].map(|path| fs::read(path).ok());
                if contents != seen {
                    match files.load() {
                        Ok(config) => drop(current.send_replace(config)),
                        Err(error) => tracing::warn!("{error}; keeping the current certificate"),
                    }
                }
                contents
            };
            seen = tokio::task::spawn_blocking(check).await.unwrap_or_default();
        }
    }
}

fn read_pem(path: &Path) -> Result<String, pem::Error> {
    let text = fs::read(path).and_then(|bytes| peermon_model::text::decode(&bytes));
    text.map_err(pem::Error::Io)
}
