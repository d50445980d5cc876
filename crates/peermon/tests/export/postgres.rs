//! PostgreSQL as a site runs it: with TLS, a pooler and accounts with few rights.

use super::fixture::{block_on, command, isolated};
use super::stores::{NOBODY, POSTGRES_URL, check_store, open_store, page, postgres};
use anyhow::{Context, Result, ensure};
use peermon_backends::Access;
use peermon_testbed::{Process, contains, eventually, require_program, stdout};
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Makes an authority, and certificates for `localhost`: `self` is self-signed, `old` has version 1
/// as in PostgreSQL's manual, and `new` has an alternative name. `me` is for a client.
const CERTIFICATES: &str = "set -e
request() { openssl req -nodes -newkey rsa:2048 -subj /CN=$2 -keyout $1.key -out $1.$3 $4; }
sign() { openssl x509 -req -in $1.csr -CA ca.crt -CAkey ca.key -out $1.crt $2; }
request ca authority crt -x509
request self localhost crt -x509
echo subjectAltName=DNS:localhost >names
request old localhost csr; sign old
request new other csr; sign new '-extfile names'
request me me csr; sign me '-extfile names'";

/// With one session on the server, every client meets what the previous one has left.
const POOLER: &str = "[databases]
postgres = host=127.0.0.1 pool_size=1
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = 6432
unix_socket_dir =
auth_type = scram-sha-256
auth_file = users
pool_mode = transaction
log_connections = 0
log_disconnections = 0
client_tls_sslmode = require
client_tls_cert_file = new.crt
client_tls_key_file = new.key
server_tls_sslmode = require
";

#[test]
#[ignore = "system: needs the database and network namespaces"]
fn postgresql_url_connects_exactly_if_it_does_in_psql() -> Result<()> {
    let Some(pg_config) = require_program("pg_config", "postgresql") else {
        return Ok(());
    };
    isolated(move |directory| {
        let mut server = postgres(&pg_config, directory)?;
        let home = directory.path().join("postgres");
        make_certificates(&home)?;
        let file = |name: &str| home.join(name).display().to_string();
        let mut queries = vec![format!(
            "sslcert={}&sslkey={}",
            file("me.crt"),
            file("me.key")
        )];
        for mode in [
            "disable",
            "allow",
            "prefer",
            "require",
            "verify-ca",
            "verify-full",
        ] {
            for root in ["missing.crt", "ca.crt", "self.crt"] {
                queries.push(format!("sslmode={mode}&sslrootcert={}", file(root)));
            }
        }

        for (certificate, rule) in [
            ("self", "hostssl all all all trust"),
            ("old", "hostssl all all all trust"),
            ("new", "hostssl all all all trust"),
            ("new", "hostnossl all all all trust"),
            ("new", "hostssl all all all cert"),
        ] {
            use_tls(&mut server, &home, certificate, rule)?;
            let mut connections = 0;
            for hosts in ["localhost", "127.0.0.1:1,127.0.0.1"] {
                for query in &queries {
                    let url = format!("postgres://me@{hosts}/postgres?{query}");
                    let (expected, actual) = (psql(&url, "SELECT"), write(&url));
                    ensure!(
                        expected.is_ok() == actual.is_ok(),
                        "{certificate}, {rule}, {url}: psql has {expected:?}, not {actual:?}"
                    );
                    connections += usize::from(actual.is_ok());
                }
            }
            ensure!(connections > 0, "nothing connects with {rule}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "system/alone: needs the database, PgBouncer and network namespaces"]
fn postgresql_with_tls_behind_pgbouncer_passes_the_store_suite() -> Result<()> {
    let pg_config = require_program("pg_config", "postgresql");
    let Some((pg_config, pgbouncer)) = pg_config.zip(require_program("pgbouncer", "pgbouncer"))
    else {
        return Ok(());
    };
    isolated(move |directory| {
        let mut server = postgres(&pg_config, directory)?;
        let home = directory.path().join("postgres");
        make_certificates(&home)?;
        use_tls(
            &mut server,
            &home,
            "self",
            "hostssl all all all scram-sha-256",
        )?;
        std::fs::write(home.join("users"), "\"me\" \"s3@cret\"\n")?;
        std::fs::write(home.join("pooler.ini"), POOLER)?;
        let mut pooler = command(&pgbouncer, &home, "pooler.ini");
        pooler.uid(NOBODY);
        let mut pooler = Process::serve(pooler, 6432)?;

        let url = format!(
            "postgres://me:s3%40cret@localhost:6432/postgres?sslmode=verify-full&sslrootcert={}",
            home.join("ca.crt").display()
        );
        check_store(directory, &url, &mut pooler)?;

        // A daemon that is stopped in a transaction takes the session with it, so this comes last.
        let state = "SELECT pg_backend_pid(), current_setting('statement_timeout'),
                            (SELECT count(*) FROM pg_prepared_statements)";
        let before = psql(&url, state)?;
        write(&url)?;
        let after = psql(&url, state)?;
        ensure!(
            after == before && after.ends_with("|0|0\n"),
            "{before} {after}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "system: needs the database and network namespaces"]
fn postgresql_needs_only_the_rights_in_the_guide() -> Result<()> {
    let Some(pg_config) = require_program("pg_config", "postgresql") else {
        return Ok(());
    };
    isolated(move |directory| {
        let _server = postgres(&pg_config, directory)?;
        let administer = |sql: &str| psql(POSTGRES_URL, sql);
        eventually("the server", || administer("SELECT"))?;
        administer("CREATE ROLE maker LOGIN PASSWORD 'p'; CREATE ROLE peermon LOGIN PASSWORD 'p'")?;
        let write_as = |user: &str| write(&format!("postgres://{user}:p@127.0.0.1/postgres"));

        let error = write_as("maker").err().context("the write succeeded")?;
        contains(&error.to_string(), "cannot create the schema peermon")?;
        administer("CREATE SCHEMA peermon AUTHORIZATION maker")?;
        write_as("maker")?;

        administer("DROP VIEW peermon.samples")?;
        let guide = include_str!("../../../../docs/guides/export.md");
        for grant in guide
            .lines()
            .filter(|line| line.starts_with("GRANT") && line.contains("SCHEMA"))
        {
            administer(grant)?;
        }
        write_as("peermon")
    })
}

fn make_certificates(home: &Path) -> Result<()> {
    let mut shell = command(Path::new("sh"), home, "-c");
    stdout(shell.arg(CERTIFICATES).uid(NOBODY)).map(drop)
}

/// Restarts the server with a certificate, and one line in `pg_hba.conf`.
fn use_tls(server: &mut Process, home: &Path, certificate: &str, rule: &str) -> Result<()> {
    server.stop();
    let settings = format!(
        "ssl = on\nssl_ca_file = '../ca.crt'\n\
         ssl_cert_file = '../{certificate}.crt'\nssl_key_file = '../{certificate}.key'\n"
    );
    std::fs::write(home.join("data/postgresql.auto.conf"), settings)?;
    std::fs::write(home.join("data/pg_hba.conf"), rule)?;
    server.restart()?;
    let mut ping = command(Path::new("pg_isready"), home, "-h 127.0.0.1 -U me");
    eventually("the server", || stdout(&mut ping)).map(drop)
}

fn psql(url: &str, sql: &str) -> Result<String> {
    stdout(command(Path::new("psql"), Path::new("/"), "-XwAt -c").args([sql, url]))
}

fn write(url: &str) -> Result<()> {
    let store = open_store(url, Access::ReadWrite)?;
    block_on(async { Ok(store.write(&page()).await.map(drop)?) })
}
