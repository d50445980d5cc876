//! Communities and SNMPv3 users.

use crate::definition::option::Secrets;
use crate::definition::spec::Spec;
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use async_snmp::{
    Auth, AuthProtocol, DesSaltState, MasterKeys, PersistedDesSaltState, PrivProtocol,
    SecurityLevel, UsmConfig,
};
use peermon_outbound::config::Credential;
use serde::Deserialize;

/// The options that identify the sender of a message.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Credentials {
    /// A string or a number.
    version: Option<serde_json::Value>,
    pub(super) community: Option<Credential>,
    pub(super) user: Option<String>,
    auth_protocol: Option<String>,
    auth_password: Option<Credential>,
    priv_protocol: Option<String>,
    priv_password: Option<Credential>,
    context: String,
}

/// Credentials with their keys, which take milliseconds to derive.
pub(super) struct Login {
    secrets: [Option<String>; 3],
    pub(super) auth: Auth,
    pub(super) keys: Option<MasterKeys>,
    pub(super) des_salt: Option<DesSaltState>,
}

#[derive(PartialEq)]
enum Version {
    V1,
    V2c,
    V3,
}

impl Credentials {
    /// Decodes and validates the options.
    pub(super) fn new(
        spec: &Spec,
        options: &serde_json::Value,
    ) -> Result<Credentials, DefinitionError> {
        let this: Credentials = spec.decode(options)?;
        this.protocols()?;
        if (this.version()? == Version::V3) != this.user.is_some() {
            return Err(Invalid(
                "version 3 needs `user`, and other versions need `community`".into(),
            ));
        }
        if this.community.is_some() && this.user.is_some() && !spec.is_listener() {
            return Err(Invalid("set only one of `community` and `user`".into()));
        }
        if this.auth_password.is_some() && this.user.is_none() {
            return Err(Invalid("`auth_password` needs `user`".into()));
        }
        if this.priv_password.is_some() && this.auth_password.is_none() {
            return Err(Invalid("`priv_password` needs `auth_password`".into()));
        }
        Ok(this)
    }

    pub(super) fn secrets(spec: &Spec, options: &serde_json::Value) -> Option<Secrets> {
        let this: Credentials = spec.decode(options).ok()?;
        Some(Secrets::of([
            ("community", this.community),
            ("auth_password", this.auth_password),
            ("priv_password", this.priv_password),
        ]))
    }

    /// Returns the highest level that the passwords allow.
    pub(super) fn level(&self) -> SecurityLevel {
        match (&self.auth_password, &self.priv_password) {
            (None, _) => SecurityLevel::NoAuthNoPriv,
            (Some(_), None) => SecurityLevel::AuthNoPriv,
            (Some(_), Some(_)) => SecurityLevel::AuthPriv,
        }
    }

    /// Reads the secrets, and derives keys unless `cache` has them.
    pub(super) async fn login<'a>(
        &self,
        env: &Env,
        cache: &'a mut Option<Login>,
    ) -> Result<&'a Login, RunError> {
        let options = [&self.community, &self.auth_password, &self.priv_password];
        let mut secrets = [None, None, None];
        for (value, option) in secrets.iter_mut().zip(options) {
            if let Some(secret) = option {
                *value = Some(env.secret(secret).await?);
            }
        }
        let login = match cache.take().filter(|login| login.secrets == secrets) {
            Some(login) => login,
            None => self.derive(secrets).await?,
        };
        Ok(cache.insert(login))
    }

    async fn derive(&self, secrets: [Option<String>; 3]) -> Result<Login, RunError> {
        let [community, auth_password, priv_password] = secrets.clone();
        let (auth_protocol, priv_protocol) = self.protocols()?;
        let invalid = |error| RunError::context("invalid SNMPv3 password", error);

        let keys = match auth_password {
            None => None,
            Some(password) => {
                let keys = peermon_platform::spawn_blocking(move || {
                    let keys = MasterKeys::new(auth_protocol, password.as_bytes())?;
                    match priv_password {
                        Some(password) => keys.with_privacy(priv_protocol, password.as_bytes()),
                        None => Ok(keys),
                    }
                });
                let keys = keys.await.map_err(RunError::other)?;
                Some(keys.map_err(invalid)?)
            }
        };

        let community = community.unwrap_or_else(|| "public".into());
        let auth = match (self.user.clone(), self.version()?) {
            (None, Version::V1) => Auth::v1(community),
            (None, _) => Auth::v2c(community),
            (Some(user), _) => {
                let user = UsmConfig::new(user).context_name(self.context.clone());
                match keys.clone() {
                    Some(keys) => user.with_master_keys(keys).map_err(invalid)?.into(),
                    None => user.into(),
                }
            }
        };

        let uses_des = matches!(priv_protocol, PrivProtocol::Des | PrivProtocol::Des3);
        Ok(Login {
            secrets,
            auth,
            keys,
            des_salt: uses_des.then(des_salt).transpose()?,
        })
    }

    fn version(&self) -> Result<Version, DefinitionError> {
        let text = self.version.as_ref().map(ToString::to_string);
        match text.as_deref().map(|text| text.trim_matches(['"', 'v'])) {
            None if self.user.is_some() => Ok(Version::V3),
            Some("1") => Ok(Version::V1),
            None | Some("2" | "2c") => Ok(Version::V2c),
            Some("3") => Ok(Version::V3),
            Some(_) => Err(Invalid("version must be 1, 2c or 3".into())),
        }
    }

    fn protocols(&self) -> Result<(AuthProtocol, PrivProtocol), DefinitionError> {
        let auth = self.auth_protocol.as_deref().unwrap_or("sha");
        let privacy = self.priv_protocol.as_deref().unwrap_or("aes");
        Ok((
            auth.parse::<AuthProtocol>()
                .map_err(|error| DefinitionError::part("auth_protocol", error))?,
            privacy
                .parse::<PrivProtocol>()
                .map_err(|error| DefinitionError::part("priv_protocol", error))?,
        ))
    }
}

/// Returns a number that is higher after each restart, without a file to store it in.
pub(super) fn boots() -> u32 {
    const START_OF_2020: f64 = 1_577_836_800.0;
    ((peermon_runtime::now().as_seconds() - START_OF_2020) as u32).max(1)
}

fn des_salt() -> Result<DesSaltState, RunError> {
    let previous = PersistedDesSaltState::new(boots()).map_err(RunError::other)?;
    DesSaltState::restart(previous, |_| Ok::<_, !>(())).map_err(RunError::other)
}
