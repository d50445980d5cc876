//! Receives the UDP datagrams of MonALISA's ApMon libraries.

use crate::definition::option::Secrets;
use crate::definition::spec::Mode;
use crate::error::RunError;
use crate::polling::env::{DATAGRAM_BYTES_MAX, Env};
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use peermon_model::Unit;
use peermon_outbound::config::Credential;
use serde::Deserialize;

pub(crate) const KIND: Kind = Kind {
    name: "apmon",
    mode: Mode::Listen { port: 8884 },
    credentials: |spec| {
        Some(Secrets::of([(
            "password",
            spec.options::<ApMon>().ok()?.password,
        )]))
    },
    metrics: &["apmon.*"],
    build: |spec| Ok(Box::new(spec.options::<ApMon>()?)),
};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ApMon {
    /// The password that senders must give.
    password: Option<Credential>,
}

#[async_trait]
impl Source for ApMon {
    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let mut password = None;
        if let Some(secret) = &self.password {
            password = Some(env.secret(secret).await?);
        }
        let socket = env.bind_udp()?;
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let (datagram, sender) = env.receive(&socket, &mut buffer).await?;
            if let Err(error) = read(env, Xdr(datagram), password.as_deref()) {
                env.warn(format!("datagram from {}: {error}", sender.ip()));
            }
        }
    }
}

fn read(env: &Env, mut xdr: Xdr<'_>, password: Option<&str>) -> Result<(), RunError> {
    let header = xdr.string()?.strip_prefix("v:");
    let (_version, given) = header
        .and_then(|h| h.split_once("p:"))
        .ok_or_else(truncated)?;
    if password.is_some_and(|password| password != given) {
        return Err(RunError::Input("the password is wrong".into()));
    }
    // The sender's ID and sequence number.
    xdr.bytes::<8>()?;
    let cluster = xdr.string()?;
    let node = xdr.string()?;

    // A timestamp may follow the parameters. Samples get the time of their arrival.
    for _ in 0..u32::from_be_bytes(xdr.bytes()?) {
        let name = xdr.string()?;
        let value = match u32::from_be_bytes(xdr.bytes()?) {
            0 => {
                env.fact(Some(node), name, xdr.string()?);
                continue;
            }
            2 => i32::from_be_bytes(xdr.bytes()?).into(),
            4 => f32::from_be_bytes(xdr.bytes()?).into(),
            5 => f64::from_be_bytes(xdr.bytes()?),
            code => {
                return Err(RunError::Input(format!(
                    "\"{name:.60}\" has the unknown type {code}"
                )));
            }
        };
        let mut sample = Sample::gauge(["apmon.", name].concat(), Unit::None, value);
        sample.time = Some(peermon_runtime::now());
        env.push(sample.target(node).label("cluster", cluster))?;
    }
    Ok(())
}

fn truncated() -> RunError {
    RunError::Input("it is truncated or not an ApMon datagram".into())
}

/// The unread part of a message in the XDR format (RFC 4506).
struct Xdr<'a>(&'a [u8]);

impl<'a> Xdr<'a> {
    fn bytes<const N: usize>(&mut self) -> Result<[u8; N], RunError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*bytes)
    }

    fn string(&mut self) -> Result<&'a str, RunError> {
        let length = u32::from_be_bytes(self.bytes()?) as usize;
        let bytes = self.0.get(..length).ok_or_else(truncated)?;
        self.0 = self
            .0
            .get(length.next_multiple_of(4)..)
            .ok_or_else(truncated)?;
        str::from_utf8(bytes).map_err(|_| RunError::Input("a string is not UTF-8".into()))
    }
}

/// See [`crate::fuzzing`].
pub(crate) fn fuzz(env: &Env, datagram: &[u8]) -> Result<(), RunError> {
    read(env, Xdr(datagram), None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::polling::trial::testing::{lines, source};
    use serde_json::json;

    /// Sent by version 2.17.021 of the Python library.
    const CAPTURED: &[u8] = include_bytes!("../../../../../testdata/sources/apmon.bin");

    #[test]
    fn captured_datagram_gives_samples_and_facts() {
        let (_, env) = source(json!({"kind": "apmon"}));
        let error = read(&env, Xdr(CAPTURED), Some("other"));
        assert_eq!(error.unwrap_err().to_string(), "the password is wrong");

        let test = env.report(read(&env, Xdr(CAPTURED), Some("pw")));
        let expected = [
            r#"n1 apmon.jobs{cluster="farm"} 3"#,
            r#"n1 apmon.load{cluster="farm"} 1.5"#,
        ];
        assert_eq!(lines(&test), expected);
        assert_eq!((&*test.facts["n1"]["state"], &test.error), ("ok", &None));
    }

    #[test]
    fn damaged_datagrams_are_handled() {
        let (_, env) = source(json!({"kind": "apmon"}));
        for index in 0..CAPTURED.len() - 4 {
            assert!(read(&env, Xdr(&CAPTURED[..index]), None).is_err());
            let mut damaged = CAPTURED.to_vec();
            damaged[index] = 0xff;
            read(&env, Xdr(&damaged), None).ok();
        }
    }
}
