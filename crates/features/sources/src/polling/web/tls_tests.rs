use crate::api::SourceTest;
use crate::polling::trial::testing::{poll, poll_setting, source};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::PrivateKeyDer;
use rustls::{HandshakeKind, ServerConfig};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// A certificate and its key.
struct Identity {
    certificate: rcgen::Certificate,
    issuer: Issuer<'static, KeyPair>,
}

/// Returns a certificate that expires when `year` starts. An authority's subject is `name`.
fn certify(name: &str, year: i32, is_ca: bool, parent: Option<&Identity>) -> Identity {
    let mut params = CertificateParams::new([name.to_string()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = date_time_ymd(year, 1, 1);
    if is_ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }

    let key = KeyPair::generate().unwrap();
    let certificate = match parent {
        Some(parent) => params.signed_by(&key, &parent.issuer),
        None => params.self_signed(&key),
    };
    Identity {
        certificate: certificate.unwrap(),
        issuer: Issuer::new(params, key),
    }
}

/// An HTTPS server that allows sessions to be resumed.
struct Server {
    port: u16,
    handshakes: Arc<Mutex<Vec<HandshakeKind>>>,
    ca_file: tempfile::NamedTempFile,
}

impl Server {
    async fn start(chain: &[&Identity], trusted: &Identity) -> Server {
        let key = PrivateKeyDer::Pkcs8(chain[0].issuer.key().serialize_der().into());
        let chain = chain.iter().map(|link| link.certificate.der().clone());
        let provider = Arc::clone(peermon_outbound::http::tls_config().crypto_provider());
        let builder = ServerConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let config = builder
            .with_no_client_auth()
            .with_single_cert(chain.collect(), key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Server {
            port: listener.local_addr().unwrap().port(),
            handshakes: Arc::default(),
            ca_file: tempfile::NamedTempFile::new().unwrap(),
        };
        std::fs::write(&server.ca_file, trusted.certificate.pem()).unwrap();

        let handshakes = Arc::clone(&server.handshakes);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(stream).await else {
                    continue;
                };
                let kind = stream.get_ref().1.handshake_kind();
                handshakes.lock().extend(kind);
                stream.read_buf(&mut Vec::with_capacity(4096)).await.ok();
                let response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
                stream.write_all(response).await.ok();
                stream.shutdown().await.ok();
            }
        });
        server
    }

    fn definitions(&self) -> [Value; 2] {
        let address = format!("localhost:{}", self.port);
        let ca_file = self.ca_file.path();
        [
            json!({"kind": "http", "target": format!("https://{address}/"), "ca_file": ca_file}),
            json!({"kind": "tcp", "target": address, "tls": true, "ca_file": ca_file}),
        ]
    }
}

#[track_caller]
fn assert_outcome(test: &SourceTest, problem: Option<&str>, year: i32) {
    assert_eq!(test.error, None);
    let warnings = test.warnings.concat().to_lowercase();
    let is_expected = problem.map_or(warnings.is_empty(), |text| warnings.contains(text));
    assert!(is_expected, "{warnings}");

    let mut samples = test.samples.iter();
    let remaining = samples.find(|sample| sample.metric == "check.certificate.remaining");
    let expiry = peermon_runtime::now().as_seconds() + remaining.unwrap().value;
    let expected = date_time_ymd(year, 1, 1).unix_timestamp() as f64;
    assert!((expiry - expected).abs() < 3600.0, "{expiry} {expected}");
}

/// Checks the warning and the year of expiry that both kinds of check report.
async fn check(chain: &[&Identity], trusted: &Identity, problem: Option<&str>, year: i32) {
    let server = Server::start(chain, trusted).await;
    for definition in server.definitions() {
        assert_outcome(&poll(definition).await, problem, year);
    }
}

#[tokio::test]
async fn every_poll_makes_a_full_handshake() {
    let root = certify("root", 2200, true, None);
    let leaf = certify("localhost", 2100, false, Some(&root));
    let server = Server::start(&[&leaf], &root).await;

    let [definition, _] = server.definitions();
    let (mut check, env) = source(definition);
    for _ in 0..2 {
        let test = env.report(crate::polling::source::poll(&mut *check, &env).await);
        assert_outcome(&test, None, 2100);
    }
    assert_eq!(*server.handshakes.lock(), [HandshakeKind::Full; 2]);
}

#[tokio::test]
async fn earliest_expiry_is_reported_even_if_it_has_passed() {
    for (years, problem, expected) in [
        ([2100, 2150, 2200], None, 2100),
        ([2150, 2100, 2200], None, 2100),
        ([2150, 2200, 2100], None, 2100),
        ([2001, 2150, 2200], Some("expired"), 2001),
        ([2150, 2001, 2200], Some("expired"), 2001),
        ([2150, 2200, 2001], Some("expired"), 2001),
    ] {
        let root = certify("root", years[2], true, None);
        let intermediate = certify("intermediate", years[1], true, Some(&root));
        let leaf = certify("localhost", years[0], false, Some(&intermediate));
        check(&[&leaf, &intermediate], &root, problem, expected).await;
    }
}

#[tokio::test]
async fn certificate_that_the_chain_does_not_need_is_ignored() {
    let root = certify("root", 2200, true, None);
    let leaf = certify("localhost", 2100, false, Some(&root));
    let old = certify("old", 2001, true, None);
    check(&[&leaf, &old], &root, None, 2100).await;
}

#[tokio::test]
async fn self_signed_certificate_in_ca_file_is_accepted() {
    for (name, year, problem) in [
        ("localhost", 2100, None),
        ("localhost", 2001, Some("expired")),
        ("other", 2100, Some("not valid for name")),
    ] {
        let own = certify(name, year, true, None);
        check(&[&own], &own, problem, year).await;
    }

    let [own, impostor] = [(); 2].map(|()| certify("localhost", 2100, true, None));
    check(&[&impostor], &own, Some("invalid peer certificate"), 2100).await;
}

#[tokio::test]
async fn verification_can_be_skipped() {
    let own = certify("other", 2001, true, None);
    let server = Server::start(&[&own], &own).await;
    for mut definition in server.definitions() {
        definition["ca_file"] = Value::Null;
        definition["insecure_skip_verify"] = true.into();
        assert_outcome(&poll(definition).await, None, 2001);
    }
}

#[tokio::test]
async fn setting_cannot_read_or_detect_a_private_ca_file() {
    let own = certify("localhost", 2100, true, None);
    let server = Server::start(&[&own], &own).await;
    let private = server.ca_file.path().to_str().unwrap();

    for mut definition in server.definitions() {
        for path in [private, "/dev/zero", "/etc/passwd", "/etc/missing"] {
            definition["ca_file"] = path.into();
            let error = poll_setting(definition.clone(), "").await.error.unwrap();
            let expected = format!("cannot use {path}: ca_file must be a PEM file that all users");
            assert!(error.starts_with(&expected), "{error}");
        }

        definition["ca_file"] = private.into();
        let config = format!("sources.directories = [{:?}]", std::env::temp_dir());
        assert_outcome(&poll_setting(definition, &config).await, None, 2100);
    }
}
