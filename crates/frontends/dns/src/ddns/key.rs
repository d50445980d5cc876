//! Parses TSIG keys in the format of BIND's `tsig-keygen`.

use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, TSigner};
use std::fmt;

/// Allowed clock skew in seconds (the TSIG "fudge"), as recommended by RFC 8945.
pub(super) const CLOCK_SKEW_MAX: u16 = 300;
/// Maximum size of a key file. The longest secret needs about 100 bytes.
const FILE_BYTES_MAX: usize = 16 * 1024;
/// Minimum secret length that resists brute-force attacks.
const SECRET_BYTES_MIN: usize = 16;

/// A TSIG key: a name, an algorithm and a shared secret.
#[derive(Clone)]
pub struct Key {
    signer: TSigner,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the secret to keep it out of logs.
        f.debug_struct("Key")
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

/// An invalid key file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The file is not in `tsig-keygen` format.
    #[error(
        "{0}; use the format of `tsig-keygen`: key \"NAME\" {{ algorithm hmac-sha256; secret \
         \"BASE64\"; }};"
    )]
    Syntax(String),
    /// The algorithm is not supported.
    #[error(
        "algorithm {0:?} is not supported; use hmac-sha256, hmac-sha384 or hmac-sha512 \
         (tsig-keygen -a)"
    )]
    Algorithm(String),
    /// The secret is too short.
    #[error(
        "the secret has {0} bytes but needs at least {SECRET_BYTES_MIN}; generate one with \
         `tsig-keygen`"
    )]
    SecretTooShort(usize),
}

impl Key {
    /// Parses the contents of a key file.
    ///
    /// # Errors
    ///
    /// Fails unless `text` contains exactly one key with a supported algorithm and a sufficiently
    /// long secret.
    pub fn parse(text: &str) -> Result<Key, KeyError> {
        if text.len() > FILE_BYTES_MAX {
            return Err(KeyError::Syntax(format!(
                "the file is longer than {FILE_BYTES_MAX} bytes"
            )));
        }

        let tokens = tokenise(text)?;
        let mut tokens = tokens.iter().map(String::as_str);
        let mut next = |expected: &str| {
            tokens
                .next()
                .ok_or_else(|| KeyError::Syntax(format!("expected {expected}, found end of file")))
        };
        let expect = |found: &str, expected: &str| match found == expected {
            true => Ok(()),
            false => Err(KeyError::Syntax(format!(
                "expected {expected:?}, found {:?}",
                truncate(found)
            ))),
        };

        expect(next("\"key\"")?, "key")?;
        let name = next("the key's name")?.to_string();
        expect(next("{")?, "{")?;
        let mut algorithm = None;
        let mut secret = None;
        loop {
            match next("}")? {
                "}" => break,
                "algorithm" => algorithm = Some(next("the algorithm")?.to_string()),
                "secret" => secret = Some(next("the secret")?.to_string()),
                other => {
                    return Err(KeyError::Syntax(format!(
                        "unknown field {:?}",
                        truncate(other)
                    )));
                }
            }
            expect(next(";")?, ";")?;
        }
        expect(next(";")?, ";")?;
        if next("").is_ok() {
            return Err(KeyError::Syntax(
                "unexpected text after the first key".into(),
            ));
        }

        let missing = |field: &str| KeyError::Syntax(format!("the key has no {field}"));
        Key::new(
            &name,
            &algorithm.ok_or_else(|| missing("algorithm"))?,
            &secret.ok_or_else(|| missing("secret"))?,
        )
    }

    fn new(name: &str, algorithm: &str, secret: &str) -> Result<Key, KeyError> {
        let algorithm = match algorithm.to_ascii_lowercase().trim_end_matches('.') {
            "hmac-sha256" => TsigAlgorithm::HmacSha256,
            "hmac-sha384" => TsigAlgorithm::HmacSha384,
            "hmac-sha512" => TsigAlgorithm::HmacSha512,
            other => return Err(KeyError::Algorithm(truncate(other).to_string())),
        };

        let name = crate::zone::parse_name(name)
            .map_err(|e| KeyError::Syntax(e.to_string()))?
            .to_lowercase();
        let secret = data_encoding::BASE64.decode(secret.as_bytes());
        let secret =
            secret.map_err(|e| KeyError::Syntax(format!("the secret is not base64: {e}")))?;
        if secret.len() < SECRET_BYTES_MIN {
            return Err(KeyError::SecretTooShort(secret.len()));
        }

        let signer = TSigner::new(secret, algorithm.clone(), name, CLOCK_SKEW_MAX);
        Ok(Key {
            signer: signer.map_err(|_| KeyError::Algorithm(algorithm.to_string()))?,
        })
    }

    /// Returns the key's name.
    pub fn name(&self) -> &Name {
        self.signer.signer_name()
    }

    /// Returns the algorithm's name, such as `hmac-sha256`.
    pub fn algorithm(&self) -> String {
        self.signer.algorithm().to_string()
    }

    pub(crate) fn signer(&self) -> &TSigner {
        &self.signer
    }
}

fn truncate(text: &str) -> &str {
    text.char_indices()
        .nth(40)
        .map_or(text, |(end, _)| &text[..end])
}

/// Splits BIND configuration into words, quoted strings and punctuation, skipping comments.
fn tokenise(text: &str) -> Result<Vec<String>, KeyError> {
    let mut tokens = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start();
        let Some(first) = rest.chars().next() else {
            return Ok(tokens);
        };
        let skip_past =
            |end: &str, rest: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        if first == '#' || rest.starts_with("//") {
            rest = &rest[skip_past("\n", rest)..];
        } else if rest.starts_with("/*") {
            rest = &rest[skip_past("*/", rest)..];
        } else if "{};".contains(first) {
            tokens.push(first.to_string());
            rest = &rest[1..];
        } else if let Some(quoted) = rest.strip_prefix('"') {
            let end = quoted
                .find('"')
                .ok_or_else(|| KeyError::Syntax("unterminated string".into()))?;
            tokens.push(quoted[..end].to_string());
            rest = &quoted[end + 1..];
        } else {
            let end = rest
                .find(|c: char| c.is_whitespace() || "{};\"#".contains(c))
                .unwrap_or(rest.len());
            tokens.push(rest[..end].to_string());
            rest = &rest[end..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

    #[test]
    fn tsig_keygen_output_is_parsed() {
        for text in [
            format!(
                "key \"Peermon.Example.\" {{\n\talgorithm hmac-sha256;\n\tsecret \
                 \"{SECRET}\";\n}};\n"
            ),
            format!(
                "# a key\n// of ours\n/* it is\nsecret */ key peermon.example {{ secret {SECRET}; \
                 algorithm HMAC-SHA256.; }} ;"
            ),
        ] {
            let key = Key::parse(&text).expect("a key");
            assert_eq!(
                (key.name().to_ascii(), key.algorithm()),
                ("peermon.example.".into(), "hmac-sha256".into())
            );
            assert!(
                !format!("{key:?}").contains("31"),
                "Debug output should omit the secret"
            );
        }
    }

    #[test]
    fn invalid_key_files_report_the_reason() {
        let check = |text: String, expected: &str| {
            let e = Key::parse(&text).expect_err(expected).to_string();
            assert!(e.contains(expected), "{e}");
        };
        let key = |algorithm: &str, secret: &str| {
            format!("key k {{ algorithm {algorithm}; secret \"{secret}\"; }};")
        };
        check(String::new(), "expected \"key\", found end of file");
        check("zone x {}".into(), "expected \"key\", found \"zone\"");
        check("key k { algorithm hmac-sha256; };".into(), "no secret");
        check(
            "key k { algorithm hmac-sha256; secret \"x".into(),
            "unterminated string",
        );
        check(key("hmac-md5", SECRET), "\"hmac-md5\" is not supported");
        check(key("hmac-sha256", "!"), "not base64");
        check(key("hmac-sha256", "AAEC"), "3 bytes");
        check(key("hmac-sha256", SECRET) + " key", "unexpected text");
        check(
            key("hmac-sha256", SECRET).replace("key k", "key a..b"),
            "not a DNS name",
        );
        check("x".repeat(FILE_BYTES_MAX + 1), "longer than");
    }

    proptest! {
        #[test]
        fn random_text_does_not_panic(text in "(key|\\{|\\}|;|\"|/\\*|#|é|[a-z ]){0,40}") {
            drop(Key::parse(&text));
        }
    }
}
