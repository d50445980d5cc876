use super::support::*;
use peermon_api::{ConnectionExt, Error, GetStatus, Role};
use peermon_testbed::{require_program, until};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const HTTPS: &str = "https://localhost:19443";

#[test]
#[ignore = "system: needs network namespaces"]
fn generated_certificate_is_kept_and_accepted_by_curl() {
    let Some(curl) = require_program("curl", "curl") else {
        return;
    };
    with_cluster(1, "api.https = '0.0.0.0:19443'", |cluster| {
        let daemon = &mut cluster.daemons[0];
        let token = create_token(daemon, Role::Viewer);
        let trusted = cluster.directory.path().join("trusted.crt");
        fs::copy(daemon.state_dir().join("https.crt"), &trusted)?;
        let key = fs::metadata(daemon.state_dir().join("https.key"))?;
        assert_eq!(key.permissions().mode() & 0o777, 0o600);

        assert!(peermon(daemon, "nodes --json")?.contains("https://0.0.0.0:19443"));

        let url = format!("https://{}:19443/metrics", daemon.spec().listen.ip());
        let mut curl = Command::new(curl);
        curl.args(["-sS", "--noproxy", "*", &url, "--cacert"])
            .arg(&trusted);
        assert!(run(&mut curl)?.contains("authentication required"));
        assert!(run(curl.args(["--oauth2-bearer", &token]))?.contains("# TYPE"));

        let untrusted = client(HTTPS, &token).call(&GetStatus {});
        assert!(matches!(untrusted, Err(Error::Unavailable(m)) if m.contains("--ca-file")));

        daemon.stop()?;
        daemon.restart()?;
        until("the daemon restarts", || {
            Ok(daemon.client().call(&GetStatus {}).is_ok())
        })?;
        let mut whoami = Command::new(BINARY);
        whoami
            .args(["access", "--api", HTTPS, "--ca-file"])
            .arg(&trusted);
        assert_eq!(
            run(whoami.env("PEERMON_TOKEN", &token))?,
            "token:viewer (viewer)"
        );
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn supplied_certificate_is_reloaded_once_it_matches_its_key() -> anyhow::Result<()> {
    let Some(openssl) = require_program("openssl", "openssl") else {
        return Ok(());
    };
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name);
    let issued = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:false \
                  -addext subjectAltName=DNS:localhost";
    for (name, options) in [("server", ""), ("ca", ""), ("renewed", issued)] {
        let args = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
             -keyout {name}.key -out {name}.crt {options}"
        );
        run(Command::new(&openssl)
            .args(args.split_whitespace())
            .current_dir(&directory))?;
    }
    fs::copy(path("server.crt"), path("first.crt"))?;

    let config = format!(
        "api.https = '127.0.0.1:19443'\napi.tls_cert_file = {:?}\napi.tls_key_file = {:?}",
        path("server.crt"),
        path("server.key")
    );
    with_cluster(1, &config, |cluster| {
        let daemon = &cluster.daemons[0];
        let token = create_token(daemon, Role::Viewer);
        let verifies = |url, ca| {
            client(url, &token)
                .with_ca_file(Some(path(ca)))
                .call(&GetStatus {})
                .is_ok()
        };

        fs::rename(path("renewed.crt"), path("server.crt"))?;
        until("the mismatch is logged", || {
            Ok(daemon.log().contains("keeping the current certificate"))
        })?;
        assert!(verifies(HTTPS, "first.crt") && !verifies(HTTPS, "ca.crt"));

        fs::rename(path("renewed.key"), path("server.key"))?;
        until("the new certificate is served", || {
            Ok(verifies(HTTPS, "ca.crt"))
        })?;
        assert!(!verifies(HTTPS, "first.crt"));
        assert!(!verifies("https://127.0.0.1:19443", "ca.crt"), "wrong name");
        Ok(())
    });
    Ok(())
}
