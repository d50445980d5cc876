//! Recognises the server's errors.
//!
//! Their text can repeat a credential, so only the code and its name are always shown.

use reqwest::Response;
use std::fmt;

/// The names of common codes, which servers before version 21 do not send.
const NAMES: [(u32, &str); 17] = [
    (60, "UNKNOWN_TABLE"),
    (81, "UNKNOWN_DATABASE"),
    (159, "TIMEOUT_EXCEEDED"),
    (164, "READONLY"),
    (192, "UNKNOWN_USER"),
    (193, "WRONG_PASSWORD"),
    (194, "REQUIRED_PASSWORD"),
    (195, "IP_ADDRESS_NOT_ALLOWED"),
    (202, "TOO_MANY_SIMULTANEOUS_QUERIES"),
    (209, "SOCKET_TIMEOUT"),
    (241, "MEMORY_LIMIT_EXCEEDED"),
    (243, "NOT_ENOUGH_SPACE"),
    (252, "TOO_MANY_PARTS"),
    (279, "ALL_CONNECTION_TRIES_FAILED"),
    (392, "QUERY_IS_PROHIBITED"),
    (497, "ACCESS_DENIED"),
    (516, "AUTHENTICATION_FAILED"),
];
/// The codes with which an account is refused a statement.
const LACK_OF_RIGHTS: [u32; 3] = [164, 392, 497];
const CODE_HEADER: &str = "x-clickhouse-exception-code";

/// An error that the server has reported.
pub(super) struct Exception {
    code: u32,
    name: Option<String>,
}

impl Exception {
    /// Returns the code in the head of a response. Its status can be 200 all the same.
    pub(super) fn announced(response: &Response) -> Option<u32> {
        let code = response.headers().get(CODE_HEADER)?.to_str().ok()?;
        code.parse().ok().filter(|code| *code != 0)
    }

    /// Reads a text such as `Code: 252. DB::Exception: ... (TOO_MANY_PARTS) (version 24.8)`.
    pub(super) fn find(announced: Option<u32>, text: &str) -> Option<Exception> {
        let code = announced.or_else(|| {
            let (_, rest) = text.split_once("Code: ")?;
            rest.split(['.', ',']).next()?.parse().ok()
        })?;
        let sent = || {
            let (message, _) = text.rsplit_once(") (version ")?;
            let (_, name) = message.rsplit_once(" (")?;
            let is_name = name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
            is_name.then_some(name)
        };
        let known = NAMES.iter().find(|(known, _)| *known == code);
        let name = known.map(|(_, name)| *name).or_else(sent);
        Some(Exception {
            code,
            name: name.map(Into::into),
        })
    }

    /// Returns whether the account lacks a right.
    pub(super) fn is_about_rights(&self) -> bool {
        LACK_OF_RIGHTS.contains(&self.code)
    }
}

impl fmt::Display for Exception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClickHouse error {}", self.code)?;
        self.name
            .iter()
            .try_for_each(|name| write!(f, " ({name:.60})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_and_its_name_are_taken() {
        let current = "Code: 999. DB::Exception: (SECRET) x. (KEEPER_EXCEPTION) (version 24.8.1 (official build))";
        for (announced, text, expected) in [
            (None, current, Some("999 (KEEPER_EXCEPTION)")),
            (
                None,
                "Code: 252, e.displayText() = x",
                Some("252 (TOO_MANY_PARTS)"),
            ),
            (None, "Code: 1, e.displayText() = (SECRET)", Some("1")),
            (Some(209), "", Some("209 (SOCKET_TIMEOUT)")),
            (None, "Bad Gateway", None),
        ] {
            let found = Exception::find(announced, text).map(|found| found.to_string());
            let expected = expected.map(|text| format!("ClickHouse error {text}"));
            assert_eq!(found, expected, "{text}");
        }
    }
}
