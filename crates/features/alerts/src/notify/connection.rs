//! Authentication, TLS and the proxy of a receiver.

use lettre::transport::smtp::client::{Certificate, CertificateStore, Identity, TlsParameters};
use peermon_model::Secret;
use peermon_outbound::{describe, http};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Client, Proxy};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// How to connect to a receiver. Responses show `<secret>` for what is set of the first three fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ReceiverConnection)]
pub struct Connection {
    /// The value of the HTTP header `Authorization`.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "Secret::reveal_option"
    )]
    #[schema(value_type = Option<String>)]
    pub authorization: Option<Secret>,
    /// The URL of an HTTP proxy.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "Secret::reveal_option"
    )]
    #[schema(value_type = Option<String>)]
    pub proxy_url: Option<Secret>,
    /// The client's certificates and key, in PEM.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "Secret::reveal_option"
    )]
    #[schema(value_type = Option<String>)]
    pub identity: Option<Secret>,
    /// The authorities to trust in place of the system's, in PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// Whether to accept any certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_verify: bool,
}

impl Connection {
    /// What responses show in place of a secret.
    pub const HIDDEN: &str = "<secret>";

    /// Replaces what can be secret.
    pub fn redact(&mut self) {
        let secrets = [
            &mut self.authorization,
            &mut self.proxy_url,
            &mut self.identity,
        ];
        secrets
            .into_iter()
            .flatten()
            .for_each(|text| *text = Self::HIDDEN.into());
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        match &self.authorization {
            _ if *self == Connection::default() => Ok(()),
            Some(text) if text.expose() == Self::HIDDEN => {
                Err("give the authorization again; it is never shown".into())
            }
            _ => self.client().map(drop),
        }
    }

    pub(crate) fn client(&self) -> Result<Client, String> {
        let mut headers = HeaderMap::new();
        if let Some(text) = &self.authorization {
            let value = HeaderValue::try_from(text.expose());
            let mut value = value.map_err(|_| "the authorization must be one line of text")?;
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }
        let mut builder = http::builder(self.tls_config()?).default_headers(headers);
        if let Some(url) = self.proxy_url.as_ref().map(Secret::expose) {
            let proxy = Proxy::all(url).ok().filter(|_| url.contains("://"));
            builder =
                builder.proxy(proxy.ok_or("proxy_url must be a URL such as http://proxy:3128")?);
        }
        builder
            .build()
            .map_err(|error| http::Error::from(error).to_string())
    }

    /// Returns the TLS settings for a mail server, unless they are the default.
    pub(crate) fn for_mail(&self, host: &str) -> Result<Option<TlsParameters>, String> {
        if self.ca.is_none() && self.identity.is_none() && !self.insecure_skip_verify {
            return Ok(None);
        }
        let failed = |error| describe(&error);
        let mut builder = TlsParameters::builder(host.into())
            .dangerous_accept_invalid_certs(self.insecure_skip_verify);
        if let Some(pem) = &self.ca {
            let authority = Certificate::from_pem(pem.as_bytes()).map_err(failed)?;
            builder = builder
                .certificate_store(CertificateStore::None)
                .add_root_certificate(authority);
        }
        if let Some(pem) = self.identity.as_ref().map(|pem| pem.expose().as_bytes()) {
            builder = builder.identify_with(Identity::from_pem(pem, pem).map_err(failed)?);
        }
        builder.build_rustls().map(Some).map_err(failed)
    }

    fn tls_config(&self) -> Result<ClientConfig, String> {
        let certificates = |pem: &str| {
            Vec::from_iter(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok))
        };
        let mut roots = http::system_roots();
        if let Some(pem) = &self.ca {
            let mut own = RootCertStore::empty();
            if own.add_parsable_certificates(certificates(pem)).0 == 0 {
                return Err("the authority must be a certificate in PEM".into());
            }
            roots = Arc::new(own);
        }

        let provider = Arc::clone(http::tls_config().crypto_provider());
        let algorithms = provider.signature_verification_algorithms;
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder
            .expect("the provider has the default versions")
            .with_root_certificates(roots);
        let mut config = match self.identity.as_ref().map(Secret::expose) {
            Some(pem) => PrivateKeyDer::from_pem_slice(pem.as_bytes())
                .ok()
                .and_then(|key| builder.with_client_auth_cert(certificates(pem), key).ok())
                .ok_or("the client's certificate and key must be in PEM, and belong together")?,
            None => builder.with_no_client_auth(),
        };
        if self.insecure_skip_verify {
            config
                .dangerous()
                .set_certificate_verifier(Arc::new(AnyServer(algorithms)));
        }
        Ok(config)
    }
}

/// Accepts every server. If any certificate will do, so will any signature.
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
