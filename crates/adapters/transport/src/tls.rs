//! TLS 1.3 with raw public keys (RFC 7250). A node ID is an Ed25519 public key, so no certificates
//! are needed.

use peermon_model::NodeId;
use peermon_trust::NodeKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureAlgorithm, SignatureScheme,
};
use std::io;
use std::sync::Arc;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The DER encoding of an Ed25519 `SubjectPublicKeyInfo`, up to the key itself (RFC 8410).
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// Returns a connector that authenticates with `key` and accepts only `peer`, if given.
pub(crate) fn connector(key: Arc<CertifiedKey>, peer: Option<NodeId>) -> TlsConnector {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier(peer)))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config).into()
}

/// Returns an acceptor that authenticates with `key` and requires clients to prove their IDs.
pub(crate) fn acceptor(key: Arc<CertifiedKey>) -> TlsAcceptor {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring supports TLS 1.3")
        .with_client_cert_verifier(Arc::new(Verifier(None)))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.send_tls13_tickets = 0;
    Arc::new(config).into()
}

/// Converts a node key to the form that rustls uses.
pub(crate) fn credentials(key: NodeKey) -> Arc<CertifiedKey> {
    let public = [SPKI_PREFIX, &key.id().0].concat();
    Arc::new(CertifiedKey::new(
        vec![public.into()],
        Arc::new(NodeSigner(key)),
    ))
}

/// Returns the authenticated ID of the other end.
pub(crate) fn peer_id(session: &rustls::CommonState) -> io::Result<NodeId> {
    let Some([public]) = session.peer_certificates() else {
        return Err(io::Error::other("expected exactly one public key"));
    };
    node_id(public).map_err(io::Error::other)
}

/// Extracts the node ID from a raw public key.
fn node_id(public: &[u8]) -> Result<NodeId, Error> {
    let key = public
        .strip_prefix(SPKI_PREFIX)
        .and_then(|key| key.try_into().ok());
    Ok(NodeId(key.ok_or(CertificateError::BadEncoding)?))
}

/// Returns the algorithms for peers. X25519 costs a tenth of P-384, which would otherwise come first.
#[expect(
    deprecated,
    reason = "gossip already uses ring; see docs/decisions/README.md"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        kx_groups: vec![rustls::crypto::ring::kx_group::X25519],
        ..rustls::crypto::ring::default_provider()
    })
}

#[derive(Clone, Debug)]
struct NodeSigner(NodeKey);

impl SigningKey for NodeSigner {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&self.scheme())
            .then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for NodeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.0.sign(message).to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// Accepts the given node, or any node.
#[derive(Debug)]
struct Verifier(Option<NodeId>);

impl Verifier {
    fn check(&self, public: &[u8]) -> Result<(), Error> {
        let id = node_id(public)?;
        if self.0.is_none_or(|expected| expected == id) {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }
}

/// Implements the methods that rustls's two verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls13_signature(
            &self,
            message: &[u8],
            public: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let id = node_id(public)?;
            if signed.scheme == SignatureScheme::ED25519
                && peermon_trust::verify(&id, message, signed.signature())
            {
                Ok(HandshakeSignatureValid::assertion())
            } else {
                Err(CertificateError::BadSignature.into())
            }
        }

        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Verifier {
    signature_methods!();

    fn verify_server_cert(
        &self,
        public: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(public).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Verifier {
    signature_methods!();

    fn verify_client_cert(
        &self,
        public: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(public).map(|()| ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }
}
