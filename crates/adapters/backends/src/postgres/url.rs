//! Reads a URL as libpq, PostgreSQL's own client library, does.
//!
//! See "Connection Strings" in PostgreSQL's manual. Such a URL can have several hosts or none, so
//! it is not one that the crate `url` accepts. Errors never quote a value, which can be a password.

use crate::backend::Error;
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_postgres::Config;

/// Time allowed for each host. libpq's default is to wait for ever.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Where the packages of Debian and Red Hat have the server's socket.
const SOCKET_DIRECTORY: &str = "/var/run/postgresql";
const PORT: u16 = 5432;
/// The parameters that the crate `tokio-postgres` reads like libpq, with its names for them.
const PASSED_ON: [(&str, &str); 11] = [
    ("application_name", "application_name"),
    ("channel_binding", "channel_binding"),
    ("dbname", "dbname"),
    ("keepalives", "keepalives"),
    ("keepalives_count", "keepalives_retries"),
    ("keepalives_idle", "keepalives_idle"),
    ("keepalives_interval", "keepalives_interval"),
    ("options", "options"),
    ("password", "password"),
    ("sslnegotiation", "sslnegotiation"),
    ("user", "user"),
];
/// The parameters that would change nothing.
const IGNORED: [&str; 3] = [
    "client_encoding",
    "fallback_application_name",
    "sslcompression",
];

/// What a URL says.
pub(super) struct Options {
    /// Has neither a host nor a mode of TLS.
    pub(super) config: Config,
    pub(super) hosts: Vec<Host>,
    pub(super) shuffles_hosts: bool,
    pub(super) wanted: Wanted,
    pub(super) connect_timeout: Duration,
    pub(super) tls: TlsOptions,
}

/// One server.
#[derive(PartialEq, Debug)]
pub(super) struct Host {
    /// A name, an address, or the directory of a Unix socket.
    pub(super) name: String,
    /// Takes the place of looking the name up.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

/// The parameters whose names start with `ssl`.
pub(super) struct TlsOptions {
    pub(super) mode: SslMode,
    pub(super) root: Option<PathBuf>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) sends_name: bool,
    pub(super) needs_tls13: bool,
}

/// The values of `sslmode`, from the weakest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The values of `target_session_attrs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
}

impl Options {
    /// Parses what follows `postgres://`.
    pub(super) fn parse(url: &str) -> Result<Options, Error> {
        let mut parameters = Parameters::parse(url)?;
        let mut config = parameters.take_config()?;
        if let Some(millis) = parameters.take_number("tcp_user_timeout")? {
            config.tcp_user_timeout(Duration::from_millis(millis));
        }
        let seconds = parameters.take_number("connect_timeout")?;
        parameters.take_choice("gssencmode", &[("disable", ()), ("prefer", ())])?;

        let orders = [("disable", false), ("random", true)];
        let shuffles_hosts = parameters.take_choice("load_balance_hosts", &orders)?;
        let kinds = [
            ("any", Wanted::Any),
            ("read-write", Wanted::ReadWrite),
            ("read-only", Wanted::ReadOnly),
            ("primary", Wanted::Primary),
            ("standby", Wanted::Standby),
            ("prefer-standby", Wanted::PreferStandby),
        ];
        let wanted = parameters.take_choice("target_session_attrs", &kinds)?;
        let options = Options {
            config,
            hosts: parameters.take_hosts()?,
            shuffles_hosts: shuffles_hosts.unwrap_or(false),
            wanted: wanted.unwrap_or(Wanted::Any),
            connect_timeout: seconds.map_or(CONNECT_TIMEOUT, Duration::from_secs),
            tls: parameters.take_tls()?,
        };

        parameters.0.retain(|name, _| !IGNORED.contains(&&**name));
        match parameters.0.into_keys().next().as_deref() {
            None => Ok(options),
            Some("passfile") => Err(invalid("has passfile; put the password in secret_file")),
            Some(name) => Err(invalid(&format!(
                "has the parameter {name:.40}, which peermon does not support; remove it"
            ))),
        }
    }
}

impl TlsOptions {
    /// Returns whether the system's authorities are trusted, and not those in a file.
    pub(super) fn has_system_roots(&self) -> bool {
        self.root.as_deref() == Some(Path::new("system"))
    }
}

/// The parts of a URL under the names of their parameters, which take precedence.
struct Parameters(BTreeMap<String, String>);

impl Parameters {
    fn parse(url: &str) -> Result<Parameters, Error> {
        let has_user = url
            .find(['@', '/'])
            .is_some_and(|at| url[at..].starts_with('@'));
        let split = url.split_once('@').filter(|_| has_user);
        let (account, rest) = split.unwrap_or(("", url));
        let (user, password) = account.split_once(':').unwrap_or((account, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));

        let (hosts, ports): (Vec<_>, Vec<_>) = hosts.split(',').map(split_port).unzip();
        let (hosts, ports) = (hosts.join(","), ports.join(","));
        let mut pairs = vec![
            ("user", user),
            ("password", password),
            ("host", &hosts),
            ("port", &ports),
            ("dbname", database),
        ];
        for pair in query.split_terminator('&') {
            pairs.push(match pair.split_once('=') {
                Some(("ssl", "true")) => ("sslmode", "require"),
                Some(pair) => pair,
                None => return Err(invalid("has a parameter without =")),
            });
        }

        let mut all = BTreeMap::new();
        for (name, value) in pairs {
            all.insert(decode(name)?, decode(value)?);
        }
        all.retain(|_, value| !value.is_empty());
        Ok(Parameters(all))
    }

    fn take_config(&mut self) -> Result<Config, Error> {
        let mut text = String::from("application_name=peermon");
        for (name, own_name) in PASSED_ON {
            if let Some(value) = self.0.remove(name) {
                let value = value.replace('\\', "\\\\").replace('\'', "\\'");
                text = format!("{text} {own_name}='{value}'");
            }
        }
        let config = text.parse::<Config>();
        config.map_err(|error| Error::Invalid(peermon_outbound::describe(&error)))
    }

    fn take_hosts(&mut self) -> Result<Vec<Host>, Error> {
        let [names, addresses, ports] = ["host", "hostaddr", "port"].map(|name| {
            let list = self.0.remove(name);
            Vec::from_iter(
                list.iter()
                    .flat_map(|list| list.split(','))
                    .map(String::from),
            )
        });
        let count = names.len().max(addresses.len()).max(1);
        let fits = |list: &[String]| list.is_empty() || list.len() == count;
        if !(fits(&names) && fits(&addresses) && (fits(&ports) || ports.len() == 1)) {
            return Err(invalid(
                "has lists of hosts and ports that differ in length",
            ));
        }

        let host = |index: usize| {
            let item = |list: &[String]| {
                let item = list.get(index).or(list.first());
                item.filter(|text| !text.is_empty()).cloned()
            };
            let address = item(&addresses).map(|text| text.parse()).transpose();
            let port = item(&ports).map_or(Ok(PORT), |text| text.parse());
            let name = item(&names).or_else(|| item(&addresses));
            Ok(Host {
                name: name.unwrap_or_else(|| SOCKET_DIRECTORY.into()),
                address: address.map_err(|_| invalid("has an invalid hostaddr"))?,
                port: port.map_err(|_| {
                    invalid("has an invalid port number; in a password, write / as %2F")
                })?,
            })
        };
        (0..count).map(host).collect()
    }

    fn take_tls(&mut self) -> Result<TlsOptions, Error> {
        let modes = [
            ("disable", SslMode::Disable),
            ("allow", SslMode::Allow),
            ("prefer", SslMode::Prefer),
            ("require", SslMode::Require),
            ("verify-ca", SslMode::VerifyCa),
            ("verify-full", SslMode::VerifyFull),
        ];
        let mode = self.take_choice("sslmode", &modes)?;
        let sends_name = self.take_choice("sslsni", &[("0", false), ("1", true)])?;
        let versions = [
            ("TLSv1", false),
            ("TLSv1.1", false),
            ("TLSv1.2", false),
            ("TLSv1.3", true),
        ];
        let needs_tls13 = self.take_choice("ssl_min_protocol_version", &versions)?;
        let mut tls = TlsOptions {
            mode: mode.unwrap_or(SslMode::Prefer),
            root: self.0.remove("sslrootcert").map(Into::into),
            certificate: self.0.remove("sslcert").map(Into::into),
            key: self.0.remove("sslkey").map(Into::into),
            sends_name: sends_name.unwrap_or(true),
            needs_tls13: needs_tls13.unwrap_or(false),
        };

        // Anyone can get a certificate from a public authority, so its name must be checked.
        if tls.has_system_roots() {
            if mode.is_some_and(|mode| mode != SslMode::VerifyFull) {
                return Err(invalid(
                    "has sslrootcert=system, which needs sslmode=verify-full",
                ));
            }
            tls.mode = SslMode::VerifyFull;
        }
        Ok(tls)
    }

    /// Zero stands for the default.
    fn take_number(&mut self, name: &str) -> Result<Option<u64>, Error> {
        let number = self.0.remove(name).map(|text| text.parse::<u32>());
        let number = number.transpose();
        let number = number.map_err(|_| invalid(&format!("needs a whole number for {name}")))?;
        Ok(number.filter(|number| *number > 0).map(u64::from))
    }

    fn take_choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, Error> {
        let Some(text) = self.0.remove(name) else {
            return Ok(None);
        };
        let choice = choices.iter().find(|(choice, _)| *choice == text);
        let (_, value) = choice.ok_or_else(|| {
            let names = Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(", ");
            invalid(&format!("needs one of these for {name}: {names}"))
        })?;
        Ok(Some(*value))
    }
}

/// Splits `HOST[:PORT]`, where an IPv6 address is in brackets.
fn split_port(text: &str) -> (&str, &str) {
    match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, port)) => (address, port.trim_start_matches(':')),
        None => text.split_once(':').unwrap_or((text, "")),
    }
}

fn decode(text: &str) -> Result<String, Error> {
    let text = percent_decode_str(text).decode_utf8();
    Ok(text.map_err(|_| invalid("is not UTF-8"))?.into())
}

fn invalid(problem: &str) -> Error {
    Error::Invalid(format!("invalid URL: it {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_those_of_libpq() {
        for (url, expected) in [
            ("u@db/m", "db:5432"),
            ("a:1,[::1]:2,c/m", "a:1 ::1:2 c:5432"),
            ("a,b/m?port=7", "a:7 b:7"),
            ("a:1/m?host=b", "b:1"),
            ("u@/m", "/var/run/postgresql:5432"),
            ("%2Frun%2Fpg/m", "/run/pg:5432"),
            ("/m?hostaddr=10.0.0.1", "10.0.0.1:5432"),
        ] {
            let hosts = Options::parse(url).expect(url).hosts;
            let hosts = hosts.iter().map(|h| format!("{}:{}", h.name, h.port));
            assert_eq!(Vec::from_iter(hosts).join(" "), expected, "{url}");
        }
    }

    #[test]
    fn values_are_decoded_once() {
        let url = "u:a%40'%5C+#@db/m?options=-c%20a%3Db&sslrootcert=system";
        let options = Options::parse(url).expect("a valid URL");
        assert_eq!(options.config.get_password(), Some(&b"a@'\\+#"[..]));
        assert_eq!(options.config.get_options(), Some("-c a=b"));
        assert_eq!(options.tls.mode, SslMode::VerifyFull);
    }

    #[test]
    fn what_cannot_be_followed_is_refused() {
        for (url, expected) in [
            ("db?sslmode=verify", "verify-ca, verify-full"),
            ("db?sslmode=require&sslrootcert=system", "needs sslmode"),
            ("db?sslcrl=/revoked", "sslcrl"),
            ("db?gssencmode=require", "gssencmode"),
            ("a,b,c?port=1,2", "differ in length"),
            ("u:hunter2/x@db", "%2F"),
        ] {
            let error = Options::parse(url).err().expect(url).to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
