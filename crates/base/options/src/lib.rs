//! Declares configuration options in the crate that reads them.
//!
//! [`options!`] turns a list of fields into a `serde` struct and a list of [`OptionSpec`]s. The
//! daemon derives validation, environment variables and the sample configuration from that list.
//!
//! ```
//! use peermon_options::syntax::{Integer, Syntax};
//! use peermon_options::{Options, options};
//!
//! options! {
//!     /// Options of the queue.
//!     "queue." => pub struct Config {
//!         /// Maximum number of waiting items (1 to 1000).
//!         #[serde(with = "Integer::<usize, 1, 1000>")]
//!         length: usize = 10, Reload;
//!     }
//! }
//!
//! let mut config = Config::default();
//! assert_eq!(config.set("queue.length", "20".into()), Some(Ok(())));
//! assert_eq!(config.length, 20);
//! assert_eq!(Config::OPTIONS[0].variable(), "PEERMON_QUEUE_LENGTH");
//! ```

pub mod syntax;

pub use toml::Value;

use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Table;

/// Declares structs whose fields are options. See the [crate documentation](crate) for an example.
///
/// The string before a struct is the prefix of its keys. Each field has:
///
/// - a doc comment, which is its help text;
/// - a [`Syntax`](syntax::Syntax) in `#[serde(with = "...")]`;
/// - a name, which is the rest of its key, unless `as "KEY"` follows it;
/// - a type, a default, and a variant of [`Applied`].
///
/// A block named `other_fields` after the struct adds fields that users cannot set.
#[macro_export]
macro_rules! options {
    (@key $prefix:literal $field:ident) => { concat!($prefix, stringify!($field)) };
    (@key $prefix:literal $field:ident $key:literal) => { $key };
    ($(
        $(#[$attribute:meta])*
        $prefix:literal => $vis:vis struct $name:ident {$(
            $(#[doc = $help:literal])+
            #[serde(with = $syntax:tt)]
            $field:ident $(as $key:literal)?: $type:ty = $default:expr, $applied:ident;
        )+}
        $(other_fields {$(
            $(#[doc = $other_doc:literal])+
            $other:ident: $other_type:ty = $other_default:expr;
        )+})?
    )+) => {$(
        $(#[$attribute])*
        #[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        $vis struct $name {
            $(
                $(#[doc = $help])+
                #[serde(with = $syntax)]
                $vis $field: $type,
            )+
            $($(
                $(#[doc = $other_doc])+
                #[serde(skip)]
                $vis $other: $other_type,
            )+)?
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: $default,)+ $($($other: $other_default,)+)? }
            }
        }

        impl $name {
            /// The options in this struct, in the order of their declaration.
            $vis const OPTIONS: &[$crate::OptionSpec] = &[$(
                $crate::OptionSpec {
                    key: $crate::options!(@key $prefix $field $($key)?),
                    help: concat!($($help, "\n"),+),
                    applied: $crate::Applied::$applied,
                    default: || $crate::get(&$name::default(), stringify!($field)),
                    check: |value| $crate::parse::<$name>(stringify!($field), value).map(drop),
                },
            )+];
        }

        impl $crate::Options for $name {
            fn specs(&self) -> &'static [$crate::OptionSpec] {
                Self::OPTIONS
            }

            fn get(&self, key: &str) -> Option<$crate::Value> {
                $(if key == $crate::options!(@key $prefix $field $($key)?) {
                    return Some($crate::get(self, stringify!($field)));
                })+
                None
            }

            fn set(&mut self, key: &str, value: $crate::Value) -> Option<Result<(), String>> {
                $(if key == $crate::options!(@key $prefix $field $($key)?) {
                    let parsed = $crate::parse::<Self>(stringify!($field), value);
                    return Some(parsed.map(|parsed| self.$field = parsed.$field));
                })+
                None
            }

            fn copy_reloadable(&mut self, other: &Self) {
                $(if $crate::Applied::$applied != $crate::Applied::Restart {
                    self.$field.clone_from(&other.$field);
                })+
            }
        }
    )+};
}

/// Access by key to a struct declared with [`options!`].
pub trait Options {
    /// Describes the options in this struct.
    fn specs(&self) -> &'static [OptionSpec];

    /// Returns the value of an option, or `None` if the key belongs to another struct.
    fn get(&self, key: &str) -> Option<Value>;

    /// Validates and stores a value, or returns `None` if the key belongs to another struct.
    ///
    /// An error leaves the struct unchanged.
    fn set(&mut self, key: &str, value: Value) -> Option<Result<(), String>>;

    /// Takes the values of the options that do not require a restart from `other`.
    fn copy_reloadable(&mut self, other: &Self)
    where
        Self: Sized;
}

/// Describes one option.
#[derive(Debug)]
pub struct OptionSpec {
    /// Dotted key, such as `gossip.listen`.
    pub key: &'static str,
    /// The doc comment. If the option is a table, it ends with an example in a `toml` code block.
    pub help: &'static str,
    /// When a change takes effect.
    pub applied: Applied,
    /// Returns the default value.
    pub default: fn() -> Value,
    /// Validates a value.
    pub check: fn(Value) -> Result<(), String>,
}

/// When a change to an option takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// When the daemon next starts.
    Restart,
    /// When the daemon reloads its configuration.
    Reload,
    /// On reload, or when an administrator runs `peermon config set`. Such an option must not name
    /// a file, an address or a program.
    Cluster,
}

impl OptionSpec {
    /// Describes a reloadable array of tables, such as `[[source]]`, that deserialises to `T`.
    pub const fn tables<T: DeserializeOwned>(key: &'static str, help: &'static str) -> Self {
        OptionSpec {
            key,
            help,
            applied: Applied::Reload,
            default: || Value::Array(Vec::new()),
            check: |value| syntax::from_value::<T>(value).map(drop),
        }
    }

    /// Returns the name of the option's environment variable.
    pub fn variable(&self) -> String {
        let name = self.key.to_ascii_uppercase().replace('.', "_");
        format!("PEERMON_{name}")
    }

    /// Returns the name of the table that contains the option, unless it is at the top level.
    pub fn table(&self) -> Option<&'static str> {
        Some(self.key.split_once('.')?.0)
    }

    /// Returns the help text without the example.
    pub fn description(&self) -> &'static str {
        let text = self.help.split("```").next().unwrap_or_default();
        text.trim_end()
    }

    /// Returns the example of an option that is a table or an array of tables.
    pub fn example(&self) -> Option<&'static str> {
        let (_, block) = self.help.split_once("```toml")?;
        Some(block.split_once("```")?.0.trim())
    }
}

/// Returns one field of a struct as TOML.
#[doc(hidden)]
pub fn get(options: &impl Serialize, field: &str) -> Value {
    let value = Table::try_from(options).map(|mut table| table.remove(field));
    value.ok().flatten().expect("every option has a TOML value")
}

/// Deserialises a struct in which only `field` is given.
#[doc(hidden)]
pub fn parse<T: DeserializeOwned>(field: &str, value: Value) -> Result<T, String> {
    T::deserialize(Table::from_iter([(field.to_string(), value)]))
        .map_err(|error| error.message().to_string())
}
