//! Builds a configuration from its layers, and compares it with a reloaded one.

use super::error::{ConfigError, OptionError, closest_match};
use super::file::File;
use super::options::{Config, Origin};
use super::overrides::Overrides;
use super::paths::DefaultPaths;
use super::{sections, validate};
use crate::redact::Redactor;
use peermon_options::{Applied, OptionSpec};
use peermon_platform::thread::block_on_within;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;
use toml::Value;

/// Timeout for reading the file during a reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// Variable that holds the path of the configuration file.
const CONFIG_VARIABLE: &str = "PEERMON_CONFIG";
/// Variables that are not options.
const OTHER_VARIABLES: [&str; 6] = [
    CONFIG_VARIABLE,
    "PEERMON_ADMIN_KEY",
    "PEERMON_API",
    "PEERMON_JOB_ID",
    "PEERMON_JOB_PART",
    "PEERMON_TOKEN",
];

/// The layer that set each key.
type Sources = BTreeMap<String, &'static str>;

impl Config {
    /// Returns the default configuration for the given paths.
    pub fn defaults(paths: &DefaultPaths) -> Self {
        let mut config = Config::default();
        config.node.state_dir.clone_from(&paths.state_dir);
        config.api.socket = Some(paths.socket.clone());
        config
    }

    /// Loads the configuration from the file, the environment and `overrides`.
    ///
    /// # Errors
    ///
    /// Returns the first problem found, with its location.
    pub fn load(overrides: &Overrides) -> Result<Self, ConfigError> {
        let paths = DefaultPaths::for_current_user();
        Ok(Self::load_with(overrides, &paths, std::env::vars_os())?.in_own_directory(false))
    }

    /// Like [`Config::load`], for a caller that will write the state directory. No other machine with the same home
    /// directory then gets that one.
    ///
    /// # Errors
    ///
    /// See [`Config::load`].
    pub fn load_and_claim(overrides: &Overrides) -> Result<Self, ConfigError> {
        Ok(Self::load(overrides)?.in_own_directory(true))
    }

    /// Like [`Config::load`], with explicit default paths and environment.
    ///
    /// # Errors
    ///
    /// See [`Config::load`].
    pub fn load_with(
        overrides: &Overrides,
        paths: &DefaultPaths,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let variables: BTreeMap<String, OsString> = environment
            .into_iter()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| name.starts_with("PEERMON_"))
            .collect();

        // A path given by flag or environment must exist. The default file is optional.
        let named = variables.get(CONFIG_VARIABLE).filter(|p| !p.is_empty());
        let file = match overrides.config.clone().or(named.map(PathBuf::from)) {
            Some(path) => Some(File::read(path)?),
            None => File::read_optional(paths.config.clone())?,
        };

        let mut config = Config::defaults(paths);
        let mut sources = Sources::new();
        config.features = overrides.features;
        if let Some(file) = &file {
            config.apply_file(file, &mut sources)?;
        }
        let warnings = config.apply_variables(variables, &mut sources)?;
        config.apply_flags(overrides, &mut sources)?;
        validate::check(&config)?;

        config.origin = Some(Origin {
            overrides: overrides.clone(),
            file: file.map(|file| file.path),
            warnings,
            sources,
        });
        Ok(config)
    }

    /// Loads the configuration again with the same overrides. A configuration built in code is
    /// returned unchanged.
    ///
    /// Blocks for at most 3 s, so that a hung read does not prevent later reloads.
    ///
    /// # Errors
    ///
    /// Fails like [`Config::load`], or with [`ConfigError::Read`] on timeout.
    pub fn reload(&self) -> Result<Self, ConfigError> {
        let Some(origin) = &self.origin else {
            return Ok(self.clone());
        };
        let overrides = origin.overrides.clone();
        let owns_process = self.owns_process;

        let (result_tx, result_rx) = tokio::sync::oneshot::channel();
        let read = move || drop(result_tx.send(Config::load(&overrides)));
        let started = peermon_platform::thread::spawn("reload", read);
        let result = started.and_then(|_| {
            block_on_within(RELOAD_TIMEOUT, result_rx)
                .and_then(Result::ok)
                .ok_or_else(|| std::io::Error::other("timed out"))
        });

        let path = || {
            origin
                .file
                .clone()
                .unwrap_or_else(|| DefaultPaths::for_current_user().config)
        };
        Ok(Config {
            owns_process,
            ..result.map_err(|source| ConfigError::Read {
                path: path(),
                source,
            })??
        })
    }

    /// Returns the keys of options that differ in `other` and require a restart.
    pub fn restart_needed(&self, other: &Config) -> Vec<&'static str> {
        self.options()
            .into_iter()
            .filter(|o| o.applied == Applied::Restart && self.get(o) != other.get(o))
            .map(|o| o.key)
            .collect()
    }

    /// Returns the options as lines of TOML. Credentials in the options of features are hidden.
    pub fn lines(&self) -> Vec<String> {
        self.lines_with(|key, value| Redactor::default().hide_option(key, value))
    }

    /// Like [`Config::lines`], but with only what is known to be safe. `redactor` learns the
    /// credentials.
    pub(crate) fn redacted_lines(&self, redactor: &mut Redactor) -> Vec<String> {
        self.lines_with(|key, value| redactor.outline_option(key, value))
    }

    /// Returns the key and value of each option, with the configuration file if that has set it.
    pub(crate) fn values_and_files(&self) -> Vec<(&'static str, Value, Option<&std::path::Path>)> {
        let origin = self.origin.as_ref();
        let entry = |option: &OptionSpec| {
            let origin = origin.filter(|origin| origin.sources.get(option.key) == Some(&"file"));
            let file = origin.and_then(|origin| origin.file.as_deref());
            (option.key, self.get(option), file)
        };
        self.options().into_iter().map(entry).collect()
    }

    fn lines_with(&self, mut hide: impl FnMut(&str, &Value) -> Value) -> Vec<String> {
        let line = |option: &OptionSpec| {
            let mut value = self.get(option);
            if sections::get(&self.sections, option.key).is_some() {
                value = hide(option.key, &value);
            }
            format!("{} = {value}", option.key)
        };
        self.options().into_iter().map(line).collect()
    }

    /// Validates and stores the value of the option `key`.
    pub(super) fn set(&mut self, key: &str, value: Value) -> Result<(), OptionError> {
        let options = self.options();
        let Some(option) = options.iter().find(|o| o.key == key) else {
            let tables = options.iter().filter_map(|o| o.table());
            return Err(OptionError::Unknown {
                key: key.into(),
                suggestion: closest_match(key, options.iter().map(|o| o.key).chain(tables)),
            });
        };
        let key = option.key;
        self.store(option, value)
            .map_err(|message| OptionError::Value { key, message })
    }

    pub(super) fn apply_file(
        &mut self,
        file: &File,
        sources: &mut Sources,
    ) -> Result<(), ConfigError> {
        let options = self.options();
        let is_split = |key: &str| options.iter().any(|o| o.table() == Some(key));
        for entry in file.entries(is_split)? {
            if let Err(error) = self.set(&entry.key, entry.value.clone()) {
                let location = file.locate(&entry, &error, |value| self.set(&entry.key, value));
                return Err(ConfigError::Option { location, error });
            }
            sources.insert(entry.key, "file");
        }
        Ok(())
    }

    /// Returns warnings about unknown variables, which may belong to another program.
    fn apply_variables(
        &mut self,
        variables: BTreeMap<String, OsString>,
        sources: &mut Sources,
    ) -> Result<Vec<String>, ConfigError> {
        let options = self.options();
        let mut warnings = Vec::new();
        for (name, value) in variables {
            let Some(key) = options.iter().find(|o| o.variable() == name).map(|o| o.key) else {
                if !OTHER_VARIABLES.contains(&name.as_str()) {
                    warnings.push(format!("ignoring unknown environment variable {name}"));
                }
                continue;
            };

            let result = match value.to_str() {
                Some(text) => self.set(key, text.into()),
                None => Err(OptionError::Value {
                    key,
                    message: "must be UTF-8".into(),
                }),
            };
            let location = format!("environment variable {name}");
            result.map_err(|error| ConfigError::Option { location, error })?;
            sources.insert(key.into(), "environment");
        }
        Ok(warnings)
    }

    fn apply_flags(&mut self, flags: &Overrides, sources: &mut Sources) -> Result<(), ConfigError> {
        for (key, value) in &flags.values {
            let location = "command line".to_string();
            self.set(key, value.clone())
                .map_err(|error| ConfigError::Option { location, error })?;
            sources.insert(key.clone(), "flag");
        }
        Ok(())
    }
}
