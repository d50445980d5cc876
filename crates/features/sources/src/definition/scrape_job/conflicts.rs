//! Finds the values in a definition that cannot work, or that contradict each other.

use super::Job;
use crate::definition::scrape_config::Scheme;
use crate::definition::spec::{Mode, Origin};
use peermon_outbound::config::{HttpConfig, TlsConfig, web_url};

impl Job {
    /// Describes the first such value. It accepts what Prometheus accepts in a file.
    pub(super) fn conflict(&self) -> Option<&'static str> {
        let (spec, definition) = (&self.spec, &self.definition);
        let is_shared = spec.origin == Origin::Settings;
        let redirects = self.scrape.iter().flat_map(|one| &one.redirect_hosts);
        let mut patterns = self.lists.credential_hosts.iter().chain(redirects);
        let has_port_0 =
            |address: &String| address.split('/').take(3).any(|part| part.ends_with(":0"));

        Some(
            if is_shared && !spec.is_listener() && spec.timeout > spec.interval {
                "the timeout is longer than the interval; change one of them"
            } else if definition.rate_max == Some(0) {
                "rate_max = 0 would drop every message; raise it"
            } else if definition
                .drop
                .iter()
                .any(|one| one == "*" || definition.keep.contains(one))
            {
                "`drop` would remove all series, or those that `keep` names; narrow it"
            } else if patterns
                .any(|one| one.starts_with('.') || one.contains(['|', '\\', ',', '^', '/']))
            {
                "write each pattern for hosts like *.example.org; it is no regular expression or URL"
            } else if spec.mode == Mode::Poll && self.written.iter().any(has_port_0) {
                "no server listens on port 0; correct the target"
            } else if is_shared && spec.kind() == "textfile" && !spec.target().starts_with('/') {
                "the daemons have their own working directories; write an absolute path"
            } else {
                return self.conflict_with(self.written.first()?);
            },
        )
    }

    /// Compares the options with the first target that is not in one of Prometheus's lists.
    fn conflict_with(&self, address: &str) -> Option<&'static str> {
        let options = serde_json::json!(self.spec.definition.options);
        let (mut http, _) = peermon_runtime::decode_tolerantly::<HttpConfig>(&options).ok()?;
        let is_shared = self.spec.origin == Origin::Settings;
        if is_shared && http.files().iter().any(|(_, path)| path.is_relative()) {
            return Some("the daemons have their own working directories; write absolute paths");
        }
        let has_authority = http.files().iter().any(|(field, _)| *field == "ca");
        if has_authority && http.tls_config.insecure_skip_verify {
            return Some("insecure_skip_verify makes ca_file useless; remove one of them");
        }

        let url = web_url(address)?;
        let is_plain = url.scheme() == "http";
        let scheme = self.scrape.as_ref().and_then(|one| one.scheme);
        let path = self
            .scrape
            .as_ref()
            .and_then(|one| one.metrics_path.as_ref());
        let has_https = || self.written.iter().any(|one| one.starts_with("https:"));
        Some(
            if scheme.is_some_and(|scheme| is_plain != (scheme == Scheme::Http)) {
                "the URL has another scheme than `scheme`; remove that option"
            } else if path.is_some_and(|path| url.path() != "/" && url.path() != path) {
                "the URL has another path than metrics_path; remove one of them"
            } else if is_plain && http.tls_config != TlsConfig::default() && !has_https() {
                "the options for TLS need a URL that starts with https://"
            } else {
                return None;
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_that_contradict_each_other_are_refused() {
        for (mut fields, expected) in [
            (json!({"interval": "5s", "timeout": "6s"}), "longer"),
            (json!({"keep": ["a"], "drop": ["a"]}), "narrow"),
            (json!({"redirect_hosts": [".*.org"]}), "no regular"),
            (json!({"scheme": "https"}), "another scheme"),
            (json!({"metrics_path": "/b"}), "another path"),
            (json!({"ca_file": "a"}), "absolute"),
            (json!({"ca_file": "/a"}), "https://"),
            (
                json!({"ca_file": "/a", "insecure_skip_verify": true}),
                "useless",
            ),
            (
                json!({"ca_file": "/a", "tls_config": {"ca_file": "/b"}}),
                "short for",
            ),
            (
                json!({"token": "secret:a", "bearer_token": "secret:b"}),
                "only one",
            ),
            (
                json!({"http_headers": {"a": {"secrets": ["b"]}}}),
                "stored:VALUE",
            ),
        ] {
            fields["kind"] = "prometheus".into();
            fields["target"] = "http://db/metrics".into();
            let job = Job::new(serde_json::from_value(fields).unwrap(), Origin::Settings);
            let error = job.err().expect(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
