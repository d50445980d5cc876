//! The name in a dashboard's URL.

use any_ascii::any_ascii_char;
use peermon_api::Error;

const NAME_BYTES_MAX: usize = 64;
/// For a title without letters and digits.
const DEFAULT_NAME: &str = "dashboard";

/// Derives a dashboard's name from a title or file name in any script. It is empty without letters or digits.
pub fn name_from(text: &str) -> String {
    let mut latin = String::new();
    for c in text.chars() {
        // The apostrophe that stands for a soft sign does not end a word.
        let spelling = any_ascii_char(c).chars();
        latin.extend(spelling.filter(|written| *written != '\'' || !c.is_alphabetic()));
    }
    let words = latin.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-").to_ascii_lowercase();
    name.truncate(NAME_BYTES_MAX);
    name
}

/// Derives a name from a title, and numbers it if it is taken.
pub(crate) fn unused_name(title: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let stem = Some(name_from(title)).filter(|name| !name.is_empty());
    let stem = stem.unwrap_or_else(|| DEFAULT_NAME.into());
    let mut name = stem.clone();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        let suffix = format!("-{number}");
        name = format!("{stem:.0$}{suffix}", NAME_BYTES_MAX - suffix.len());
    }
    name
}

pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Error::BadRequest(format!(
        "a dashboard's name must be 1 to {NAME_BYTES_MAX} lower-case letters, digits or dashes"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_in_any_script_get_different_names() {
        for (title, expected) in [
            ("Сервер 1", "server-1"),
            ("Сеть 1", "set-1"),
            ("Пользователи", "polzovateli"),
            ("Café CPU", "cafe-cpu"),
            ("Cafe\u{301}s", "cafes"),
            ("服务器 1", "fuwuqi-1"),
            ("Ann's 1860_rev41", "ann-s-1860-rev41"),
            ("?", "dashboard"),
        ] {
            assert_eq!(unused_name(title, |_| false), expected);
        }
    }

    #[test]
    fn taken_name_is_numbered_within_the_limit() {
        let taken = ["web".into(), "web-2".into(), "a".repeat(64)];
        let unused = |title: &str| unused_name(title, |name| taken.iter().any(|one| one == name));
        assert_eq!(unused("Web"), "web-3");
        assert_eq!(unused(&"a".repeat(70)), "a".repeat(62) + "-2");
    }
}
