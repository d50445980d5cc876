use super::support::*;
use peermon_access::api::WhoAmI;
use peermon_api::{Connection, ConnectionExt, Error, Next, Role, Route};
use peermon_testbed::{require_program, skip, until};
use std::process::Command;

#[test]
#[ignore = "system: needs network namespaces"]
fn token_works_on_every_node_until_it_is_revoked() {
    with_cluster(2, "", |cluster| {
        let token = peermon(&cluster.daemons[1], "access token add ci --role user")?;
        let client = client(HTTP, &token);
        until("the token reaches the other node", || {
            Ok(client.call(&WhoAmI {}).is_ok())
        })?;

        cluster.daemons[1].stop()?;
        cluster.daemons[0].stop()?;
        for daemon in &mut cluster.daemons[..2] {
            daemon.restart()?;
        }
        until("the daemons restart", || {
            Ok(cluster.check_converged().is_ok())
        })?;
        let caller = client.call(&WhoAmI {})?;
        assert_eq!((&*caller.identity, caller.role), ("token:ci", Role::User));

        let issuer = &cluster.daemons[1];
        let listing = peermon(issuer, "access token list --json")?;
        assert!(listing.contains("\"ci\"") && !listing.contains(&token));
        let search = Command::new("grep")
            .args(["-rq", &token])
            .arg(cluster.directory.path())
            .status()?;
        assert!(!search.success(), "the secret is in a file or log");

        let mut stream = client.open(&Route::query("events"), Vec::new())?;
        peermon(issuer, "access token remove ci")?;
        let end =
            std::iter::repeat_with(|| stream(TIMEOUT)).find(|n| !matches!(n, Ok(Next::Item(_))));
        assert!(matches!(end, Some(Err(Error::Unauthorised(_)))), "{end:?}");
        assert!(matches!(
            client.call(&WhoAmI {}),
            Err(Error::Unauthorised(_))
        ));
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn tokens_expire_and_are_validated() {
    with_cluster(1, "", |cluster| {
        let daemon = &cluster.daemons[0];
        let long = bearer(&peermon(daemon, "access token add long --ttl 30d")?);
        let short = bearer(&peermon(daemon, "access token add short --ttl 1s")?);
        until("the token expires", || {
            Ok(status(tcp(), "GET /metrics", &short) == 401)
        })?;
        assert_eq!(status(tcp(), "GET /metrics", &long), 200);
        assert_eq!(
            peermon(daemon, "access token list")?
                .matches("expired")
                .count(),
            1
        );

        let renewed = bearer(&peermon(daemon, "access token add short")?);
        assert_eq!(status(tcp(), "GET /metrics", &renewed), 200);
        assert_eq!(status(tcp(), "GET /metrics", &short), 401);

        for (args, expected) in [
            ("access token add long", "already exists"),
            ("access token add a/b", "letters, digits"),
            ("access token add a --ttl 0", "lifetime"),
            ("access token remove missing", "peermon access token list"),
        ] {
            let error = peermon(daemon, args).unwrap_err().to_string();
            assert!(error.contains(expected), "{args}: {error}");
        }
        Ok(())
    });
}

/// Runs a script in `web/e2e` against a daemon with this configuration.
fn run_in_browser(script: &str, config: &str) {
    if !peermon_http::has_web_ui() {
        return skip("the web UI is not embedded: run `make web` and rebuild");
    }
    if require_program("chromium", "chromium").is_none() {
        return;
    }
    with_cluster(1, config, |cluster| {
        let token = create_token(&cluster.daemons[0], Role::Admin);
        let key = peermon(&cluster.daemons[0], "access admin add ada")?;
        let script = format!("{}/../../web/e2e/{script}", env!("CARGO_MANIFEST_DIR"));
        run(Command::new("node").args([&script, HTTP, &token, key.trim()])).map(drop)
    });
}

#[test]
#[ignore = "system: needs a browser"]
fn browser_shows_controls_only_after_signing_in() {
    run_in_browser("access.mjs", "");
}

#[test]
#[ignore = "system: needs a browser"]
fn browser_logs_in_when_every_request_needs_a_token() -> anyhow::Result<()> {
    let (_file, config) = super::routes::token_file()?;
    run_in_browser("login.mjs", &config);
    Ok(())
}
