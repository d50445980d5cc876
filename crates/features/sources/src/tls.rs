//! The TLS client of one poll.
//!
//! Nothing is kept between polls, so a check sees what a new client would see.

use crate::env::Env;
use crate::job::config::{TlsConfig, TlsVersion};
use crate::option::Credential;
use crate::sample::Sample;
use parking_lot::Mutex;
use peermon_localfile::Access;
use peermon_model::Unit;
use peermon_outbound::http;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::ID_CE_SUBJECT_ALT_NAME;
use x509_cert::time::Time;

/// Several times the size of a bundle of all public authorities.
const CA_FILE_BYTES_MAX: u64 = 1 << 20;
/// Bounds the verifications that are spent on finding certificates that a chain does not need.
const OMISSIONS_MAX: usize = 8;

/// The fields of a certificate. `Raw` accepts the long serial numbers that some devices have.
type Certificate = TbsCertificateInner<Raw>;

/// The options that decide which servers are trusted.
#[derive(Default)]
pub(crate) struct Trust {
    /// The certificates to trust in place of the system's authorities.
    pub(crate) ca_file: Option<PathBuf>,
    /// The same as text.
    pub(crate) ca: Option<String>,
    /// Whether to accept any certificate.
    pub(crate) insecure_skip_verify: bool,
    /// The client's certificate and key.
    pub(crate) identity: Option<(Credential, Credential)>,
    pub(crate) needs_tls13: bool,
    /// The name that the certificate must have, in place of the server's.
    pub(crate) server_name: Option<ServerName<'static>>,
}

impl Trust {
    pub(crate) fn new(config: &TlsConfig) -> Result<Trust, String> {
        let certificate =
            Credential::either("cert", config.cert.clone(), config.cert_file.clone())?;
        let key = Credential::either("key", config.key.clone(), config.key_file.clone())?;
        if certificate.is_some() != key.is_some() {
            return Err("tls_config needs both cert_file and key_file, or neither".into());
        }
        let name = config
            .server_name
            .clone()
            .map(ServerName::try_from)
            .transpose();
        Ok(Trust {
            server_name: name.map_err(|_| "tls_config.server_name is not a host name")?,
            ca_file: config.ca_file.clone(),
            insecure_skip_verify: config.insecure_skip_verify.unwrap_or(false),
            identity: certificate.zip(key),
            ca: config.ca.clone(),
            needs_tls13: config.min_version == Some(TlsVersion::Tls13),
        })
    }
}

/// The settings and the result of one TLS connection.
pub(crate) struct Handshake {
    verifier: Arc<Verifier>,
    config: ClientConfig,
}

impl Handshake {
    /// Reads the trusted certificates.
    pub(crate) async fn prepare(trust: &Trust, env: &Env) -> Result<Handshake, String> {
        let mut verifier = Verifier {
            roots: http::system_roots(),
            named: Vec::new(),
            server_name: trust.server_name.clone(),
            accepts_any: trust.insecure_skip_verify,
            algorithms: (http::tls_config().crypto_provider()).signature_verification_algorithms,
            expiry: Mutex::default(),
        };
        if let Some(path) = trust.ca_file.clone() {
            let access = env.access(&path);
            let read = peermon_runtime::blocking(move || read_ca_file(&path, access));
            verifier.named = read.await.map_err(|error| error.to_string())??;
        } else if let Some(pem) = &trust.ca {
            verifier.named = parse_authorities(pem.as_bytes());
        }
        if trust.ca_file.is_some() || trust.ca.is_some() {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(verifier.named.iter().cloned());
            verifier.roots = Arc::new(roots);
        }
        let mut config = http::tls_config();
        let provider = Arc::clone(config.crypto_provider());
        if trust.needs_tls13 {
            let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
            let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]);
            let builder = builder.expect("the provider has TLS 1.3");
            config = builder
                .with_root_certificates(http::system_roots())
                .with_no_client_auth();
        }
        if let Some((certificate, key)) = &trust.identity {
            let chain = env.secret(certificate).await?;
            let key = env.secret(key).await?;
            let chain = Vec::from_iter(
                CertificateDer::pem_slice_iter(chain.as_bytes()).map_while(Result::ok),
            );
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok();
            let key = key.and_then(|key| provider.key_provider.load_private_key(key).ok());
            let key = key.filter(|_| !chain.is_empty());
            let key =
                key.ok_or("cert_file and key_file must be a certificate and a key, in PEM")?;
            // Comparing them would refuse a certificate of version 1, which servers accept.
            let identity = CertifiedKey::new(chain, key);
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }

        // A server does not present its certificate in a resumed session.
        config.resumption = Resumption::disabled();
        let verifier = Arc::new(verifier);
        config
            .dangerous()
            .set_certificate_verifier(verifier.clone());
        Ok(Handshake { verifier, config })
    }

    /// Returns the configuration for the connection.
    pub(crate) fn config(&self) -> ClientConfig {
        self.config.clone()
    }

    /// Pushes the time until the server's chain expires, even if the chain was refused.
    pub(crate) fn push_expiry(&self, env: &Env) -> Result<(), String> {
        let Some(expiry) = *self.verifier.expiry.lock() else {
            return Ok(());
        };
        let seconds = (expiry as f64 - peermon_runtime::now().as_seconds()).floor();
        let sample = Sample::gauge("check.certificate.remaining", Unit::Seconds, seconds);
        env.push(sample.help("Time until the first certificate in the server's chain expires."))
    }
}

/// Ignores the parser's errors, which would quote the text.
fn parse_authorities(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    let certificates = CertificateDer::pem_slice_iter(pem).map_while(Result::ok);
    certificates.filter(|der| parse(der).is_some()).collect()
}

fn read_ca_file(path: &Path, access: Access) -> Result<Vec<CertificateDer<'static>>, String> {
    let shown = path.display();
    let bytes = peermon_localfile::read(path, access, CA_FILE_BYTES_MAX);
    let certificates = bytes.map(|bytes| parse_authorities(&bytes));
    match (certificates, access) {
        (Ok(certificates), _) if !certificates.is_empty() => Ok(certificates),
        (_, Access::Public) => Err(format!(
            "cannot use {shown}: ca_file must be a PEM file that all users can read, or one below \
             the node's sources.directories"
        )),
        (Ok(_), Access::Configured) => Err(format!("{shown} has no certificate in the PEM format")),
        (Err(error), Access::Configured) => Err(format!("cannot read {shown}: {error}")),
    }
}

/// Verifies a server's chain, and records when it expires.
#[derive(Debug)]
struct Verifier {
    roots: Arc<RootCertStore>,
    /// The certificates in `ca_file`.
    named: Vec<CertificateDer<'static>>,
    server_name: Option<ServerName<'static>>,
    accepts_any: bool,
    algorithms: WebPkiSupportedAlgorithms,
    /// In Unix seconds.
    expiry: Mutex<Option<i64>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let issued = self.verify_issuer(leaf, intermediates, now);
        let chain = match issued {
            Ok(()) => self.needed(leaf, intermediates, now),
            Err(_) => intermediates.to_vec(),
        };
        let expiry = self.earliest_expiry(leaf, &chain);
        *self.expiry.lock() = expiry;
        if self.accepts_any {
            return Ok(ServerCertVerified::assertion());
        }

        issued?;
        // rustls does not check the expiry of a trusted certificate, but other clients do.
        if expiry.is_some_and(|expiry| expiry < now.as_secs().cast_signed()) {
            return Err(CertificateError::Expired.into());
        }
        let name = self.server_name.as_ref().unwrap_or(name);
        if !(self.is_named(leaf) && has_only_common_name(leaf, name)) {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.accepts_any {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.accepts_any {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Verifier {
    fn is_named(&self, certificate: &CertificateDer<'_>) -> bool {
        self.named.iter().any(|named| **named == **certificate)
    }

    /// Checks that `leaf` is trusted itself, or that it leads to a trusted authority.
    fn verify_issuer(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        // A self-signed certificate usually claims to be an authority, which rustls refuses.
        if self.is_named(leaf) {
            let start = parse(leaf).map(|leaf| unix_seconds(leaf.validity.not_before));
            return match start > Some(now.as_secs().cast_signed()) {
                true => Err(CertificateError::NotValidYet.into()),
                false => Ok(()),
            };
        }
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(leaf)?,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )
    }

    /// Omits the certificates that a client does not need, such as an old cross-signed one.
    fn needed<'a>(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'a>],
        now: UnixTime,
    ) -> Vec<CertificateDer<'a>> {
        let mut chain = intermediates.to_vec();
        chain.sort_by_cached_key(|certificate| parse(certificate).as_ref().map(expiry));
        for _ in 0..OMISSIONS_MAX {
            match chain.split_first() {
                Some((_, rest)) if self.verify_issuer(leaf, rest, now).is_ok() => chain.remove(0),
                _ => break,
            };
        }
        chain
    }

    /// Returns the earliest expiry of the chain and of its issuers in `ca_file`, in Unix seconds.
    fn earliest_expiry(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Option<i64> {
        let named: Vec<_> = self.named.iter().filter_map(|der| parse(der)).collect();
        let mut chain: Vec<_> = intermediates.iter().filter_map(|der| parse(der)).collect();
        chain.push(parse(leaf)?);

        // A file can have both the old and the renewed certificate of an authority.
        let issuers = chain.iter().filter_map(|certificate| {
            let matching = named.iter().filter(|n| n.subject == certificate.issuer);
            matching.map(expiry).max()
        });
        chain.iter().map(expiry).chain(issuers).min()
    }
}

/// Returns whether a certificate has no alternative names, and has `name` as its common name.
fn has_only_common_name(der: &[u8], name: &ServerName<'_>) -> bool {
    let Some(certificate) = parse(der) else {
        return false;
    };
    let mut extensions = certificate.extensions.iter().flatten();
    if extensions.any(|extension| extension.extn_id == ID_CE_SUBJECT_ALT_NAME) {
        return false;
    }

    let mut attributes = certificate.subject.0.iter().flat_map(|part| part.0.iter());
    attributes
        .find(|attribute| attribute.oid == COMMON_NAME)
        .is_some_and(|common| (common.value.value()).eq_ignore_ascii_case(name.to_str().as_bytes()))
}

/// Returns the end of a certificate's validity, in Unix seconds.
fn expiry(certificate: &Certificate) -> i64 {
    unix_seconds(certificate.validity.not_after)
}

fn unix_seconds(time: Time) -> i64 {
    time.to_unix_duration().as_secs().cast_signed()
}

fn parse(der: &[u8]) -> Option<Certificate> {
    Some(CertificateInner::from_der(der).ok()?.tbs_certificate)
}

#[cfg(test)]
mod tests;
