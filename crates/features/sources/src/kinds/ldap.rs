//! Reads numbers from the result of an LDAP search.
//!
//! This runs `ldapsearch`, because the `ldap3` crate panics on a malformed response.

use crate::definition::option::Secrets;
use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use peermon_model::Unit;
use peermon_outbound::config::Credential;
use serde::Deserialize;
use url::Url;

pub(crate) const KIND: Kind = Kind {
    name: "ldap",
    mode: Mode::Poll,
    credentials: |spec| {
        Some(Secrets::of([(
            "password",
            spec.options::<Options>().ok()?.password,
        )]))
    },
    metrics: &["ldap.entries"],
    build,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    base: String,
    filter: Option<String>,
    #[serde(default)]
    attributes: Vec<String>,
    bind_dn: Option<String>,
    password: Option<Credential>,
    #[serde(default)]
    start_tls: bool,
}

struct Ldap {
    host: String,
    argv: Vec<String>,
    password: Option<Credential>,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let options: Options = spec.options()?;
    let url = Url::parse(spec.target()).ok();
    let url = url.filter(|url| matches!(url.scheme(), "ldap" | "ldaps") && url.path().len() < 2);
    // `ldapsearch` accepts a list of URLs, which could include that of a Unix socket.
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let url = url.filter(|_| !spec.target().contains(is_separator));
    let host = url.as_ref().and_then(Url::host_str);
    let host = host.ok_or_else(|| {
        Invalid("write the target as ldap://HOST or ldaps://HOST, and set `base`".into())
    })?;
    if options.bind_dn.is_some() != options.password.is_some() {
        return Err(Invalid(
            "set both `bind_dn` and `password`, or neither".into(),
        ));
    }

    let mut argv = vec!["ldapsearch", "-x", "-LLL", "-o", "ldif-wrap=no"];
    argv.extend(["-H", spec.target(), "-b", &options.base]);
    if let Some(name) = &options.bind_dn {
        argv.extend(["-D", name, "-y", "/dev/stdin"]);
    }
    argv.extend(options.start_tls.then_some("-ZZ"));
    // Nothing after `--` can be an option.
    argv.extend(["--", options.filter.as_deref().unwrap_or("(objectClass=*)")]);
    argv.extend(options.attributes.iter().map(String::as_str));
    Ok(Box::new(Ldap {
        host: host.into(),
        argv: argv.into_iter().map(String::from).collect(),
        password: options.password,
    }))
}

#[async_trait]
impl Source for Ldap {
    fn host(&self) -> Option<&str> {
        Some(&self.host)
    }

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let password = match &self.password {
            Some(secret) => env.secret(secret).await?,
            None => String::new(),
        };
        let ldif = env.run(&self.argv, password.as_bytes()).await?;
        let env = env.clone();
        super::blocking(move || parse(&String::from_utf8_lossy(&ldif), &env)).await
    }
}

pub(crate) fn parse(ldif: &str, env: &Env) -> Result<(), RunError> {
    let mut dn = String::new();
    let mut entries = 0_u32;
    for (attribute, value) in ldif.lines().filter_map(|line| line.split_once(':')) {
        let value = match value.strip_prefix(':') {
            Some(base64) => data_encoding::BASE64.decode(base64.trim().as_bytes()),
            None => Ok(value.into()),
        };
        let value = value.unwrap_or_default();
        let value = String::from_utf8_lossy(value.trim_ascii());

        if attribute == "dn" {
            dn = value.into();
            entries += 1;
        } else if let Some(number) = number(&value).filter(|_| !is_password(attribute)) {
            let sample = Sample::gauge(format!("ldap.{attribute}"), Unit::None, number);
            env.push(sample.label("dn", &dn).help("An LDAP attribute."))?;
        }
    }
    let entries = Sample::gauge("ldap.entries", Unit::Count, entries.into());
    env.push(entries.help("Entries that match the search."))
}

fn number(value: &str) -> Option<f64> {
    match value {
        "TRUE" => Some(1.0),
        "FALSE" => Some(0.0),
        // A name such as Nan is not a number.
        _ => value.parse().ok().filter(|number: &f64| number.is_finite()),
    }
}

/// A password can consist of digits.
fn is_password(attribute: &str) -> bool {
    attribute.to_ascii_lowercase().ends_with("password")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::polling::trial::testing::{lines, source};
    use serde_json::json;

    #[test]
    fn numeric_attributes_become_samples() {
        let (_, env) = source(json!({"kind": "ldap", "target": "ldap://d", "base": "o=g"}));
        let ldif = "dn:: Y249w6k=\ncn: text\nMds-Cpu-Free: 7\nuserPassword: 1234\n\ndn: cn=b\n";
        assert_eq!(
            lines(&env.report(parse(ldif, &env))),
            [r#"d {"ldap.Mds-Cpu-Free",dn="cn=é"} 7"#, "d ldap.entries 2"]
        );
    }

    #[test]
    fn target_cannot_hide_a_second_url() {
        for target in [
            "ldap://d?,ldapi://%2Frun%2Fa",
            "ldap://d# ldapi://%2Frun%2Fa",
        ] {
            let definition = json!({"kind": "ldap", "target": target, "base": "o=g"});
            let definition = serde_json::from_value(definition).unwrap();
            assert!(crate::Trial::new(definition, "here").is_err(), "{target}");
        }
    }
}
