//! Logging in through nginx, with the configuration in the guide.

use super::support::*;
use peermon_testbed::{Process, require_program, until};
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const PROXY: &str = "127.0.0.1:8443";
const SECRET: &str = "0123456789abcdef";

/// Returns the configuration in the guide, for files in `root` and without TLS.
fn configuration(root: &str) -> String {
    let guide = include_str!("../../../../docs/guides/access.md");
    let (_, block) = guide.split_once("```nginx").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let lines = block.lines().filter(|line| !line.contains("ssl_"));
    let block = Vec::from_iter(lines)
        .join("\n")
        .replace("443 ssl", PROXY)
        .replace("/etc/nginx", root)
        .replace("THE_SECRET", SECRET);

    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|name| format!("{name}_temp_path {root};"));
    format!(
        "daemon off; master_process off; pid {root}/pid; events {{}}
         http {{ access_log off; {} {block} }}",
        temporary.concat()
    )
}

#[test]
#[ignore = "system: needs network namespaces"]
fn nginx_names_the_user_and_role_and_no_one_else_can() -> anyhow::Result<()> {
    let nginx = require_program("nginx", "nginx-light");
    let Some((nginx, curl)) = nginx.zip(require_program("curl", "curl")) else {
        return Ok(());
    };
    let directory = tempfile::tempdir()?;
    let root = directory.path().to_str().unwrap();
    let secret = format!("{root}/secret");
    fs::write(&secret, SECRET)?;
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600))?;
    fs::write(format!("{root}/users"), "ann:{PLAIN}a\nbob:{PLAIN}b\n")?;
    let config = format!("{root}/nginx.conf");
    fs::write(&config, configuration(root))?;

    with_cluster(
        1,
        &format!("api.proxy_secret_file = {secret:?}"),
        |cluster| {
            let mut nginx = Command::new(&nginx);
            let _nginx = Process::from(nginx.args(["-e", "/dev/null", "-c", &config]).spawn()?);
            until("nginx", || Ok(TcpStream::connect(PROXY).is_ok()))?;
            let request = |path: &str, args: &[&str]| {
                let url = format!("http://{PROXY}/api/v1/{path}");
                run(Command::new(&curl)
                    .args(["-sS", "--noproxy", "*", &url])
                    .args(args))
            };

            let forged = [
                "-ubob:b",
                "-HX-Peermon-User: ann",
                "-HX-Peermon-Role: admin",
            ];
            let bob = request("whoami", &forged)?;
            assert!(bob.contains("proxy:bob") && bob.contains("viewer"), "{bob}");

            let silence = |user, origin| {
                let body = r#"{"match": {"alertname": "x"}, "for": "1h"}"#;
                let args = [user, origin, "-HContent-Type: application/json", "-d", body];
                request("alerts/silences/create", &args)
            };
            let own_origin = format!("-HOrigin: http://{PROXY}");
            assert!(silence("-ubob:b", &own_origin)?.contains("forbidden"));
            assert!(silence("-uann:a", "-HOrigin: http://other")?.contains("another web site"));
            silence("-uann:a", &own_origin)?;
            let audit = peermon(&cluster.daemons[0], "events --audit")?;
            assert!(audit.contains("proxy:ann"));

            let user = "X-Peermon-User: ann\r\n";
            let with_secret =
                |secret, rest: &str| format!("X-Peermon-Proxy-Secret: {secret}\r\n{rest}");
            for (headers, expected) in [
                (user.to_string(), 401),
                (with_secret("wrong", user), 403),
                (with_secret(SECRET, ""), 403),
                (with_secret(SECRET, &user.repeat(2)), 403),
                (
                    with_secret(SECRET, &format!("{user}X-Peermon-Role: root\r\n")),
                    403,
                ),
                (with_secret(SECRET, user), 200),
            ] {
                assert_eq!(
                    status(tcp(), "GET /api/v1/whoami", &headers),
                    expected,
                    "{headers}"
                );
            }
            Ok(())
        },
    );
    Ok(())
}
