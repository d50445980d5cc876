//! The TLS client of one connection.
//!
//! Nothing is kept between connections, so a check sees what a new client would see.

use crate::config::{Error, TlsConfig, TlsVersion, require};
use crate::http;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, ServerName, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::sync::Arc;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner, Version};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::ID_CE_SUBJECT_ALT_NAME;
use x509_cert::der::{Decode, Encode};
use x509_cert::time::Time;

/// Follows the message of an error for which [`is_unsupported`] holds.
pub const UNSUPPORTED: &str = "; peermon has no P-521 keys, CBC ciphers, RSA key exchange or TLS \
    before 1.2; check the server's key and ciphers, and whether it needs a client certificate";
/// Bounds the verifications that are spent on finding certificates that a chain does not need.
const OMISSIONS_MAX: usize = 8;

/// The fields of a certificate. `Raw` accepts the long serial numbers that some devices have.
type Certificate = TbsCertificateInner<Raw>;

/// The settings and the result of one TLS connection.
#[derive(Debug)]
pub struct Handshake {
    verifier: Arc<Verifier>,
    config: ClientConfig,
}

impl Handshake {
    /// Returns the configuration for the connection.
    pub fn config(&self) -> ClientConfig {
        self.config.clone()
    }

    /// Returns when the server's chain expires, in Unix seconds, even if the chain was refused.
    pub fn expiry(&self) -> Option<i64> {
        *self.verifier.expiry.lock()
    }
}

/// The client whose checks of a certificate are followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rules {
    /// Those of Prometheus.
    Prometheus,
    /// Those of PostgreSQL's client library, which also accepts certificates of version 1, and
    /// those that have the host only as their common name.
    Libpq {
        /// Whether the certificate must have the host's name.
        checks_name: bool,
    },
}

impl TlsConfig {
    /// Prepares a connection. The files must have been replaced with their contents.
    ///
    /// # Errors
    ///
    /// Fails if a certificate or key is invalid.
    pub fn handshake(&self) -> Result<Handshake, Error> {
        self.handshake_with(Rules::Prometheus)
    }

    /// Like [`TlsConfig::handshake`], with the rules of a certain client.
    ///
    /// # Errors
    ///
    /// Fails if a certificate or key is invalid.
    pub fn handshake_with(&self, rules: Rules) -> Result<Handshake, Error> {
        let provider = Arc::clone(http::tls_config().crypto_provider());
        let mut verifier = Verifier {
            roots: http::system_roots(),
            named: Vec::new(),
            server_name: self.name()?,
            rules,
            accepts_any: self.insecure_skip_verify,
            algorithms: provider.signature_verification_algorithms,
            expiry: Mutex::default(),
        };
        if let Some(pem) = &self.ca {
            verifier.named = certificates(pem);
            require(
                !verifier.named.is_empty(),
                "ca_file has no certificate in the PEM format",
            )?;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(verifier.named.iter().cloned());
            verifier.roots = Arc::new(roots);
        }

        let verifier = Arc::new(verifier);
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.versions()?)
            .expect("the provider has TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_no_client_auth();
        if let Some((chain, key)) = self.cert.as_ref().zip(self.key.as_ref()) {
            let chain = certificates(chain.expose());
            let key = PrivateKeyDer::from_pem_slice(key.expose().as_bytes()).ok();
            let key = key.and_then(|key| provider.key_provider.load_private_key(key).ok());
            let key = key.filter(|_| !chain.is_empty()).ok_or(Error::Invalid(
                "cert_file and key_file must be a certificate and a key, in PEM; peermon has no \
                 P-521, so use P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits",
            ))?;
            let identity = CertifiedKey::new(chain, key);
            // A certificate of version 1 cannot be compared, but servers accept it.
            let mismatch = Err(rustls::InconsistentKeys::KeyMismatch.into());
            require(
                identity.keys_match() != mismatch,
                "cert_file and key_file must belong together",
            )?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }
        // A server does not present its certificate in a resumed session.
        config.resumption = Resumption::disabled();
        Ok(Handshake { verifier, config })
    }

    pub(crate) fn name(&self) -> Result<Option<ServerName<'static>>, Error> {
        let name = Some(self.server_name.clone()).filter(|name| !name.is_empty());
        let name = name.map(ServerName::try_from).transpose();
        name.map_err(|_| Error::Invalid("tls_config.server_name is not a host name"))
    }

    pub(crate) fn versions(&self) -> Result<Vec<&'static rustls::SupportedProtocolVersion>, Error> {
        let oldest = self.min_version.unwrap_or(TlsVersion::Tls12);
        let allowed = oldest..=self.max_version.unwrap_or(TlsVersion::Tls13);
        let mut versions = Vec::from_iter(allowed.contains(&TlsVersion::Tls13).then_some(&TLS13));
        versions.extend(allowed.contains(&TlsVersion::Tls12).then_some(&TLS12));
        require(
            !versions.is_empty(),
            "min_version and max_version must allow TLS12 or TLS13",
        )?;
        Ok(versions)
    }
}

/// Returns the certificates in a text. It ignores the parser's errors, which would quote the text.
pub fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
    certificates.filter(|der| parse(der).is_some()).collect()
}

/// Returns whether a connection may have failed because the server needs what rustls lacks.
pub fn is_unsupported(error: &(dyn std::error::Error + 'static)) -> bool {
    use rustls::AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    // The source of an I/O error is that of the error which it wraps.
    if let Some(inner) = error.downcast_ref().and_then(std::io::Error::get_ref) {
        return is_unsupported(inner);
    }
    matches!(
        error.downcast_ref(),
        Some(
            rustls::Error::AlertReceived(HandshakeFailure | InsufficientSecurity | ProtocolVersion)
                | rustls::Error::PeerIncompatible(_)
                | rustls::Error::InvalidCertificate(
                    CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
                )
        )
    ) || error.source().is_some_and(is_unsupported)
}

/// Verifies a server's chain, and records when it expires.
#[derive(Debug)]
struct Verifier {
    roots: Arc<RootCertStore>,
    /// The certificates in `ca_file`.
    named: Vec<CertificateDer<'static>>,
    server_name: Option<ServerName<'static>>,
    rules: Rules,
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
        let is_name_settled = match self.rules {
            Rules::Prometheus => self.is_named(leaf) && has_only_common_name(leaf, name),
            Rules::Libpq { checks_name } => !checks_name || has_only_common_name(leaf, name),
        };
        if !is_name_settled {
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
        if self.rules != Rules::Prometheus {
            return self.verify_with_key(message, certificate, signature);
        }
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
        if self.rules != Rules::Prometheus {
            return self.verify_with_key(message, certificate, signature);
        }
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

    /// Checks that the server has the key of a certificate of any version. PostgreSQL's channel
    /// binding depends on that even if nobody has signed the certificate.
    fn verify_with_key(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let certificate = parse(certificate).ok_or(CertificateError::BadEncoding)?;
        let mut schemes = self.algorithms.mapping.iter();
        let is_valid = schemes.any(|(scheme, algorithms)| {
            *scheme == signed.scheme
                && has_signed(&certificate, algorithms, message, signed.signature())
        });
        match is_valid {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    /// Returns whether `leaf` has version 1, which rustls cannot read, and a named issuer.
    /// PostgreSQL's manual shows commands that make such certificates.
    fn is_old_and_trusted(&self, leaf: &CertificateDer<'_>) -> bool {
        let Ok(leaf) = CertificateInner::<Raw>::from_der(leaf) else {
            return false;
        };
        let fields = leaf.tbs_certificate();
        let message = fields.to_der().unwrap_or_default();
        let mut issuers = self.named.iter().filter_map(|der| parse(der));
        fields.version() == Version::V1
            && issuers.any(|issuer| {
                let signature = leaf.signature().raw_bytes();
                issuer.subject() == fields.issuer()
                    && has_signed(&issuer, self.algorithms.all, &message, signature)
            })
    }

    /// Checks that `leaf` is trusted itself, or that it leads to a trusted authority.
    fn verify_issuer(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        // A self-signed certificate usually claims to be an authority, which rustls refuses.
        if self.is_named(leaf) || (self.rules != Rules::Prometheus && self.is_old_and_trusted(leaf))
        {
            let start = parse(leaf).map(|leaf| unix_seconds(leaf.validity().not_before));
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
            let matching = named.iter().filter(|n| n.subject() == certificate.issuer());
            matching.map(expiry).max()
        });
        chain.iter().map(expiry).chain(issuers).min()
    }
}

/// Returns whether the key of `signer` has signed `message` with one of `algorithms`.
fn has_signed(
    signer: &Certificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = signer.subject_public_key_info();
    let key_type = key.algorithm.to_der().unwrap_or_default();
    algorithms.iter().any(|algorithm| {
        // rustls has the identifier without its tag and length.
        key_type.ends_with(algorithm.public_key_alg_id().as_ref())
            && algorithm
                .verify_signature(key.subject_public_key.raw_bytes(), message, signature)
                .is_ok()
    })
}

/// Returns whether a certificate has no alternative names, and has `name` as its common name.
fn has_only_common_name(der: &[u8], name: &ServerName<'_>) -> bool {
    let Some(certificate) = parse(der) else {
        return false;
    };
    let mut extensions = certificate.extensions().into_iter().flatten();
    if extensions.any(|extension| extension.extn_id == ID_CE_SUBJECT_ALT_NAME) {
        return false;
    }

    let mut attributes = certificate.subject().iter();
    attributes
        .find(|attribute| attribute.oid == COMMON_NAME)
        .is_some_and(|common| {
            common
                .value
                .value()
                .eq_ignore_ascii_case(name.to_str().as_bytes())
        })
}

/// Returns the end of a certificate's validity, in Unix seconds.
fn expiry(certificate: &Certificate) -> i64 {
    unix_seconds(certificate.validity().not_after)
}

fn unix_seconds(time: Time) -> i64 {
    time.to_unix_duration().as_secs().cast_signed()
}

fn parse(der: &[u8]) -> Option<Certificate> {
    let certificate = CertificateInner::from_der(der).ok()?;
    Some(certificate.tbs_certificate().clone())
}
