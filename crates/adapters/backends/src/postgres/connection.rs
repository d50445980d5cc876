//! Chooses a host and a mode of TLS as libpq does, and runs one transaction on the connection.
//!
//! A pooler may give the server's session to another client after each transaction. Settings are
//! therefore local to the transaction, and statements have no names.

use super::url::{Host, Options, SslMode, TlsOptions, Wanted};
use crate::backend::Error;
use peermon_outbound::config::{Credential, TlsConfig, TlsVersion};
use peermon_outbound::secret;
use peermon_outbound::tls::Rules;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;
use tokio_postgres::config::SslMode as Negotiation;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Row};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

/// At a stricter level, writers of the same rows would fail, and would not see each other's tables.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = '20s'";
/// Time allowed for telling the server that the connection ends, which keeps its log quiet.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The values of a statement's parameters, with their types.
pub(super) type Values<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// A connection with an open transaction. Dropping it rolls that back.
pub(super) struct Transaction {
    client: Client,
    connection: AbortOnDropHandle<()>,
}

impl Transaction {
    /// Connects to the first suitable host.
    pub(super) async fn begin(
        options: &Options,
        secret_file: Option<&Path>,
    ) -> Result<Transaction, Error> {
        let mut config = options.config.clone();
        if let Some(path) = secret_file {
            config.password(read(path).await?);
        }
        let mut hosts = Vec::from_iter(&options.hosts);
        if options.shuffles_hosts {
            let random = RandomState::new();
            hosts.sort_by_key(|host| random.hash_one((&host.name, host.port)));
        }
        let passes = match options.wanted {
            Wanted::PreferStandby => vec![Wanted::Standby, Wanted::Any],
            wanted => vec![wanted],
        };

        let mut failures = Vec::new();
        for wanted in passes {
            failures.clear();
            for host in &hosts {
                let attempt = async {
                    let transaction = connect(&config, host, &options.tls).await?;
                    transaction.start(wanted).await
                };
                let error = match timeout(options.connect_timeout, Box::pin(attempt)).await {
                    Ok(Ok(transaction)) => return Ok(transaction),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "timed out while connecting".into(),
                };
                failures.push(match hosts.len() {
                    1 => error,
                    _ => format!("{}:{}: {error}", host.name, host.port),
                });
            }
        }
        Err(Error::Unavailable(failures.join("; ")))
    }

    async fn start(self, wanted: Wanted) -> Result<Transaction, Error> {
        self.execute(BEGIN).await?;
        let (condition, problem) = match wanted {
            Wanted::Any | Wanted::PreferStandby => return Ok(self),
            Wanted::ReadWrite => (
                "current_setting('transaction_read_only') = 'off'",
                "is read-only",
            ),
            Wanted::ReadOnly => (
                "current_setting('transaction_read_only') = 'on'",
                "is not read-only",
            ),
            Wanted::Primary => ("NOT pg_is_in_recovery()", "is a standby"),
            Wanted::Standby => ("pg_is_in_recovery()", "is not a standby"),
        };
        let rows = self
            .query(&format!("SELECT WHERE {condition}"), &[])
            .await?;
        if rows.is_empty() {
            let error = Error::Unavailable(format!("the server {problem}"));
            return self.end(Err(error)).await;
        }
        Ok(self)
    }

    /// Runs statements that have no parameters.
    pub(super) async fn execute(&self, sql: &str) -> Result<(), Error> {
        Ok(self.client.batch_execute(sql).await?)
    }

    /// Runs one statement.
    pub(super) async fn query(&self, sql: &str, values: &Values<'_>) -> Result<Vec<Row>, Error> {
        Ok(self.client.query_typed(sql, values).await?)
    }

    /// Commits if `result` is a success. A pooler can reuse the session only after either end.
    pub(super) async fn end<T>(self, result: Result<T, Error>) -> Result<T, Error> {
        let statement = if result.is_ok() { "COMMIT" } else { "ROLLBACK" };
        let ended = self.execute(statement).await;
        drop(self.client);
        timeout(CLOSE_TIMEOUT, self.connection).await.ok();
        result.and_then(|value| ended.map(|()| value))
    }
}

async fn connect(config: &Config, host: &Host, tls: &TlsOptions) -> Result<Transaction, Error> {
    let mut config = config.clone();
    config.host(&host.name).port(host.port);
    if let Some(address) = host.address {
        config.hostaddr(address);
    }
    let is_socket = host.name.starts_with('/') && host.address.is_none();
    let mode = if is_socket {
        SslMode::Disable
    } else {
        tls.mode
    };

    let settings = match mode {
        SslMode::Disable => TlsConfig::default(),
        _ => read_settings(tls).await?,
    };
    let checks_name = mode == SslMode::VerifyFull;
    let handshake = settings.handshake_with(Rules::Libpq { checks_name });
    let handshake = handshake.map_err(|error| {
        Error::Unavailable(format!(
            "cannot use sslrootcert, sslcert or sslkey: {error}"
        ))
    })?;
    let mut client_config = handshake.config();
    client_config.enable_sni = tls.sends_name;
    client_config.alpn_protocols = vec![b"postgresql".into()];
    let connector = MakeRustlsConnect::new(client_config);

    config.ssl_mode(match mode {
        SslMode::Disable | SslMode::Allow => Negotiation::Disable,
        SslMode::Prefer => Negotiation::Prefer,
        _ => Negotiation::Require,
    });
    let (client, connection) = match config.connect(connector.clone()).await {
        Ok(connected) => connected,
        Err(first) => {
            let is_refusal = first.as_db_error().is_some();
            let may_have_used_tls = !is_refusal || handshake.expiry().is_some();
            config.ssl_mode(match mode {
                SslMode::Allow if is_refusal => Negotiation::Require,
                SslMode::Prefer if may_have_used_tls => Negotiation::Disable,
                _ => return Err(first.into()),
            });
            let second = config.connect(connector).await;
            second.map_err(|second| both(&first, &second))?
        }
    };
    let task = tokio::spawn(async { drop(connection.await) });
    Ok(Transaction {
        client,
        connection: AbortOnDropHandle::new(task),
    })
}

/// Either attempt can have the cause, such as a wrong password at a server that insists on TLS.
fn both(first: &tokio_postgres::Error, second: &tokio_postgres::Error) -> Error {
    let mut texts = Vec::from([first, second].map(|error| peermon_outbound::describe(error)));
    texts.dedup();
    Error::Unavailable(texts.join("; then "))
}

/// Reads the certificates. As in libpq, the issuer is checked in any mode if their file exists.
async fn read_settings(tls: &TlsOptions) -> Result<TlsConfig, Error> {
    let mut settings = TlsConfig::default();
    settings.min_version = tls.needs_tls13.then_some(TlsVersion::Tls13);
    if !tls.has_system_roots() {
        settings.ca = read_if_present(tls.root.as_deref(), "root.crt").await?;
        settings.insecure_skip_verify = settings.ca.is_none();
    }
    if settings.insecure_skip_verify && tls.mode >= SslMode::VerifyCa {
        return Err(Error::Unavailable(match &tls.root {
            Some(path) => format!("sslrootcert {} does not exist", path.display()),
            None => "sslmode needs a certificate authority; add sslrootcert=FILE or \
                     sslrootcert=system to the URL"
                .into(),
        }));
    }

    if let Some(chain) = read_if_present(tls.certificate.as_deref(), "postgresql.crt").await? {
        let key = read_if_present(tls.key.as_deref(), "postgresql.key").await?;
        let key = key.ok_or(Error::Unavailable("sslcert needs a file in sslkey".into()))?;
        settings.cert = Some(Credential::stored(&chain));
        settings.key = Some(Credential::stored(&key));
    }
    Ok(settings)
}

/// Reads the file that the URL names, or else `default` in `~/.postgresql`.
async fn read_if_present(named: Option<&Path>, default: &str) -> Result<Option<String>, Error> {
    let in_home = || Some(std::env::home_dir()?.join(".postgresql").join(default));
    let Some(path) = named.map(PathBuf::from).or_else(in_home) else {
        return Ok(None);
    };
    let owned = path.clone();
    match tokio::task::spawn_blocking(move || owned.try_exists()).await {
        Ok(Ok(false)) => Ok(None),
        // The daemon's sandbox hides home directories.
        Ok(Err(_)) if named.is_none() => Ok(None),
        _ => read(&path).await.map(Some),
    }
}

async fn read(path: &Path) -> Result<String, Error> {
    let text = secret::read(path).await;
    let text = text.map_err(|error| Error::Unavailable(error.to_string()))?;
    Ok(text.expose().into())
}
