//! Finds the secrets in receivers, sources and exports, whichever request writes them.
//!
//! Their placeholders keep a value valid, because every node routes alerts and lists targets.

use super::Secrets;
use peermon_api::statement::{RECEIVER_PREFIX, REMOTE_WRITE_PREFIX, SOURCE_PREFIX};
use serde_json::Value;

/// Starts a credential of a source that is kept in the settings. Sources refuse one without it.
pub const STORED: &str = "stored:";
const PLACEHOLDER: &str = "hidden";

/// Returns whether a parameter of a URL only tells an exporter what to measure.
pub fn is_public_parameter(name: &str) -> bool {
    ["format", "module", "target"].contains(&name) || name.ends_with("[]")
}

/// Replaces the secrets in the value of the setting `key` with placeholders, and returns them.
pub(super) fn take_secrets(key: &str, value: &mut Value) -> Secrets {
    let placeholder: Placeholder = match key {
        _ if !value.is_object() => return Secrets::new(),
        _ if key.starts_with(RECEIVER_PREFIX) => in_receiver,
        _ if key.starts_with(SOURCE_PREFIX) => in_source,
        _ if key.starts_with(REMOTE_WRITE_PREFIX) => in_remote_write,
        _ => return Secrets::new(),
    };
    let whole = value.clone();
    let mut secrets = Secrets::new();
    visit(value, "", &mut |pointer, text| {
        let path = Vec::from_iter(pointer.split('/').skip(1));
        if let Some(public) = placeholder(&whole, &path, text).filter(|public| public != text) {
            secrets.insert(pointer.into(), std::mem::replace(text, public).into());
        }
    });
    secrets
}

/// Returns what stands for the text at a path in a setting, unless that text is public.
type Placeholder = fn(&Value, &[&str], &str) -> Option<String>;

/// A field is secret unless it is listed here.
fn in_receiver(receiver: &Value, path: &[&str], text: &str) -> Option<String> {
    match path {
        [
            "from" | "home" | "kind" | "link" | "node_ids" | "nodes" | "routing" | "to",
            ..,
        ]
        | [
            "http_config",
            ..,
            "tls_config",
            "ca" | "max_version" | "min_version",
        ]
        | ["http_config", "authorization", "type"] => None,
        ["target"] if receiver["kind"] == "command" || text.starts_with("secret:") => None,
        ["target"] => Some(public_url(text, false).unwrap_or(PLACEHOLDER.into())),
        _ => Some(PLACEHOLDER.into()),
    }
}

fn in_remote_write(entry: &Value, path: &[&str], text: &str) -> Option<String> {
    match path {
        ["url"] => Some(public_url(text, false).unwrap_or(PLACEHOLDER.into())),
        ["headers", _] => Some(PLACEHOLDER.into()),
        _ => in_source(entry, path, text),
    }
}

fn in_source(source: &Value, path: &[&str], text: &str) -> Option<String> {
    let kind = source["kind"].as_str().unwrap_or_default();
    let parameter = |name: &str| (!is_public_parameter(name)).then(|| PLACEHOLDER.into());
    match path {
        [.., "labels", name] => parameter(name.strip_prefix("__param_")?),
        ["relabel_configs", index, "replacement"] if !text.contains('$') => {
            let label = source.pointer(&format!("/relabel_configs/{index}/target_label"))?;
            parameter(label.as_str()?.strip_prefix("__param_")?)
        }
        _ if text.starts_with(STORED) => Some(format!("{STORED}{PLACEHOLDER}")),
        ["params", name, _] => parameter(name),
        ["send"] | [.., "endpoint_params", _] | [.., "http_headers", _, "values", _] => {
            Some(PLACEHOLDER.into())
        }
        [.., "proxy_url" | "token_url"] => public_url(text, false),
        ["target"] if matches!(kind, "exec" | "nagios") => {
            text.split_whitespace().next().map(Into::into)
        }
        // Unlike that of a chat's webhook, the path of a check or an exporter is no credential.
        ["target"] | [.., "targets", _] if matches!(kind, "http" | "prometheus") => {
            public_url(text, true)
        }
        ["http_sd_configs", _, "url"] => public_url(text, true),
        _ => None,
    }
}

/// Returns a URL without the parts in which services put keys, or `None` if `text` is no URL.
///
/// A URL parser cannot do this, because the host may be a node set.
fn public_url(text: &str, keeps_path: bool) -> Option<String> {
    let (scheme, rest) = text.split_once(':')?;
    let is_web = ["http", "https"].contains(&scheme.trim().to_ascii_lowercase().as_str());
    if !is_web && !rest.starts_with("//") {
        return None;
    }
    let rest = rest.trim_start_matches(['/', '\\']).split('#').next()?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_at(rest.find(['/', '\\']).unwrap_or(rest.len()));

    let mut url = match authority.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}://{PLACEHOLDER}@{host}"),
        None => format!("{scheme}://{authority}"),
    };
    url += if keeps_path || ["", "/"].contains(&path) {
        path
    } else {
        "/..."
    };
    let is_public = |pair: &&str| pair.split('=').next().is_some_and(is_public_parameter);
    for (index, pair) in query.split('&').filter(is_public).enumerate() {
        url.extend([if index == 0 { "?" } else { "&" }, pair]);
    }
    Some(url)
}

/// Passes each text in `value` to `visitor`, with its JSON pointer.
fn visit(value: &mut Value, pointer: &str, visitor: &mut dyn FnMut(&str, &mut String)) {
    match value {
        Value::String(text) if !text.is_empty() => visitor(pointer, text),
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                visit(item, &format!("{pointer}/{index}"), visitor);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                let name = name.replace('~', "~0").replace('/', "~1");
                visit(field, &format!("{pointer}/{name}"), visitor);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each secret is `XX`. A value without one must stay usable by every node.
    fn check(key: &str, whole: &Value) {
        let mut value = whole.clone();
        let secrets = take_secrets(key, &mut value);
        assert!(!value.to_string().contains("XX"), "{value}");
        assert_eq!(
            secrets.is_empty(),
            !whole.to_string().contains("XX"),
            "{whole}"
        );
        super::super::reveal(&mut value, &secrets);
        assert_eq!(value, *whole);
    }

    #[test]
    fn fields_of_receivers_are_secret_unless_known_to_be_public() {
        for receiver in [
            json!({"target": "https://XX:XX@h/XX?XX#XX", "new_field": ["XX"]}),
            json!({"target": " HTTPS:XX@h\\XX"}),
            json!({"target": "123:XX", "options": {"headers": {"a/~b": "XX"}}}),
            json!({"target": "smtp://mail:25", "to": ["ann@example.org"]}),
            json!({"target": "secret:chat"}),
            json!({"kind": "command", "target": "page"}),
        ] {
            check(RECEIVER_PREFIX, &receiver);
        }
    }

    #[test]
    fn remote_write_loses_its_credentials_and_headers() {
        let entry =
            json!({"url": "http://a/XX", "headers": {"a": "XX"}, "bearer_token": "stored:XX"});
        check(REMOTE_WRITE_PREFIX, &entry);
    }

    #[test]
    fn sources_lose_their_credentials_and_the_keys_in_their_urls() {
        for source in [
            json!({"new_field": {"a": "stored:XX"}, "params": {"sig": ["XX"]}, "send": "XX"}),
            json!({"kind": "http", "target": "http://XX@[::1]/health?a=XX"}),
            json!({"kind": "http", "target": "http://127.0.0.1:9/health"}),
            json!({"kind": "prometheus", "targets": ["http://n[1-3]:1/probe?module=a&b=XX"]}),
            json!({"kind": "prometheus", "target": "http://a/metrics?module=a", "token": "secret:a"}),
            json!({"http_sd_configs": [{"url": "http://a/b?XX", "proxy_url": "http://XX@p"}]}),
            json!({"oauth2": {"token_url": "http://a/XX", "endpoint_params": {"a": "XX"}}}),
            json!({"static_configs": [{"labels": {"__param_a": "XX"}}]}),
            json!({"relabel_configs": [{"target_label": "__param_a", "replacement": "XX"}]}),
        ] {
            check(SOURCE_PREFIX, &source);
        }
    }
}
