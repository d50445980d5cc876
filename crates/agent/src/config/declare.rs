//! The macro that declares options, and the description that it generates for each one.

use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// Declares the sections of `Config`, and `OPTIONS`, which describes all their fields.
///
/// Each struct follows the name of its field in `Config` and the prefix of its keys. A field's name
/// is the rest of its key, and its doc comment is its help text.
macro_rules! options {
    ($(
        $(#[$attribute:meta])*
        $section:ident, $prefix:literal => pub struct $name:ident {$(
            $(#[doc = $help:literal])+
            $(#[serde(with = $syntax:tt)])?
            $field:ident: $type:ty = $default:expr, $applied:ident;
        )+}
    )+) => {
        $(
            $(#[$attribute])*
            #[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
            #[serde(default, deny_unknown_fields)]
            pub struct $name {$(
                $(#[doc = $help])+
                $(#[serde(with = $syntax)])?
                pub $field: $type,
            )+}

            impl Default for $name {
                fn default() -> Self {
                    $name { $($field: $default),+ }
                }
            }
        )+

        /// All options, in the order of their declaration.
        pub(super) static OPTIONS: &[OptionSpec<Config>] = &[$($(
            OptionSpec {
                key: concat!($prefix, stringify!($field)),
                help: concat!($($help, "\n"),+),
                applied: Applied::$applied,
                get: |config| declare::get(&config.$section, stringify!($field)),
                set: |config, value| {
                    let section: $name = declare::parse(stringify!($field), value)?;
                    config.$section.$field = section.$field;
                    Ok(())
                },
                copy: |from, to| to.$section.$field.clone_from(&from.$section.$field),
            },
        )+)+];
    };
}
pub(super) use options;

/// Describes one option of the configuration type `C`.
pub(super) struct OptionSpec<C> {
    /// Dotted key, such as `gossip.listen`.
    pub(super) key: &'static str,
    /// The doc comment. If the option is a table, it ends with an example in a `toml` code block.
    pub(super) help: &'static str,
    pub(super) applied: Applied,
    pub(super) get: fn(&C) -> Value,
    /// Validates and stores a value. An error leaves the configuration unchanged.
    pub(super) set: fn(&mut C, Value) -> Result<(), String>,
    /// Copies the value from the first configuration to the second.
    pub(super) copy: fn(&C, &mut C),
}

/// When a change to an option takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Applied {
    Restart,
    Reload,
    /// On reload, or when an administrator runs `peermon config set`. Such an option must not name
    /// a file, an address or a program.
    Cluster,
}

impl<C> OptionSpec<C> {
    /// Returns the name of the option's environment variable.
    pub(super) fn variable(&self) -> String {
        let name = self.key.to_ascii_uppercase().replace('.', "_");
        format!("PEERMON_{name}")
    }

    /// Returns the name of the table that contains the option, unless it is at the top level.
    pub(super) fn table(&self) -> Option<&'static str> {
        Some(self.key.split_once('.')?.0)
    }

    /// Returns the help text without the example.
    pub(super) fn description(&self) -> &'static str {
        let text = self.help.split("```").next().unwrap_or_default();
        text.trim_end()
    }

    /// Returns the example of an option that is a table or an array of tables.
    pub(super) fn example(&self) -> Option<&'static str> {
        let (_, block) = self.help.split_once("```toml")?;
        Some(block.split_once("```")?.0.trim())
    }
}

/// Returns one field of a section as TOML.
pub(super) fn get(section: &impl Serialize, field: &str) -> Value {
    let value = Table::try_from(section).map(|mut table| table.remove(field));
    value.ok().flatten().expect("every option has a TOML value")
}

/// Deserialises a section in which only `field` is given.
pub(super) fn parse<T: DeserializeOwned>(field: &str, value: Value) -> Result<T, String> {
    T::deserialize(Table::from_iter([(field.to_string(), value)]))
        .map_err(|error| error.message().to_string())
}
