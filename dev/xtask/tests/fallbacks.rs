//! Checks `FALLBACKS` in the API crate, which names the enums of several crates by strings.
//!
//! Renaming such an enum or its variant compiles, but removes the fallback. The API crate cannot
//! check this, because most of the enums are in crates that depend on it.

use std::fs;
use std::path::Path;

const CRATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates");
const LIST: &str = "base/api/src/known.rs";

#[test]
fn every_fallback_names_an_enum_and_its_variant() {
    let crates = Path::new(CRATES);
    let list = fs::read_to_string(crates.join(LIST)).expect("the source of the list");
    let (_, list) = list.split_once("const FALLBACKS").expect("the list");
    let (list, _) = list.split_once("];").expect("the end of the list");
    let strings = Vec::from_iter(list.split('"').skip(1).step_by(2));
    let (fallbacks, rest) = strings.as_chunks::<2>();
    assert!(!fallbacks.is_empty() && rest.is_empty(), "{strings:?}");

    let sources = rust_sources(crates);
    let unmatched =
        Vec::from_iter(fallbacks.iter().filter(|[name, variant]| {
            !sources.iter().any(|source| declares(source, name, variant))
        }));
    assert!(
        unmatched.is_empty(),
        "no enum that derives Deserialize matches these FALLBACKS in crates/{LIST}: {unmatched:?}"
    );
}

#[test]
fn only_a_decoded_enum_with_the_variant_matches() {
    const SOURCE: &str = r#"
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Stale data is not used.
    Alive,
    #[default]
    NotSeen,
}

#[derive(Debug)]
pub enum Kind {
    Gauge,
}
"#;
    for (name, variant, expected) in [
        ("State", "alive", true),
        ("State", "not_seen", true),
        ("State", "stale", false),
        ("State", "gauge", false),
        ("Stat", "alive", false),
        ("Kind", "gauge", false),
    ] {
        let found = declares(SOURCE, name, variant);
        assert_eq!(found, expected, "{name}::{variant}");
    }
}

/// Returns whether `source` has a public enum `name` that derives `Deserialize` and has `variant`.
///
/// It relies on rustfmt's layout, and on variants that are encoded in snake case or lower case.
fn declares(source: &str, name: &str, variant: &str) -> bool {
    let Some((before, after)) = source.split_once(&format!("\npub enum {name} {{\n")) else {
        return false;
    };
    let attributes = before.rsplit("\n\n").next().unwrap_or_default();
    let identifier = format!("{},", variant.replace('_', ""));
    let mut body = after.lines().take_while(|line| *line != "}");
    attributes.contains("Deserialize")
        && body.any(|line| line.trim().eq_ignore_ascii_case(&identifier))
}

fn rust_sources(directory: &Path) -> Vec<String> {
    let mut sources = Vec::new();
    for entry in directory.read_dir().expect("a readable directory") {
        let path = entry.expect("a readable directory").path();
        if path.is_dir() {
            sources.extend(rust_sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push(fs::read_to_string(&path).expect("a readable source file"));
        }
    }
    sources
}
