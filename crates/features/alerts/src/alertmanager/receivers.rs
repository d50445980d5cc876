//! Converts the integrations of Alertmanager's receivers.

use crate::api::{AlertReceiver, ReceiverKind};
use peermon_alert::template::Templates;
use peermon_outbound::config::{Files, HttpConfig, TlsConfig};
use peermon_outbound::paths::Paths;
use peermon_yaml::{Fields, Node};
use std::collections::{BTreeMap, BTreeSet};
use url::Url;

/// Leaves room for the kind and a number within the 64 bytes of a name.
const STEM_BYTES_MAX: usize = 48;
/// Each integration with its kind, and whether it sends resolved alerts by default.
pub(super) const KINDS: [(&str, ReceiverKind, bool); 8] = [
    ("discord", ReceiverKind::Discord, true),
    ("email", ReceiverKind::Smtp, false),
    ("msteams", ReceiverKind::Msteams, true),
    ("msteamsv2", ReceiverKind::Msteamsv2, true),
    ("pagerduty", ReceiverKind::Pagerduty, true),
    ("slack", ReceiverKind::Slack, false),
    ("telegram", ReceiverKind::Telegram, true),
    ("webhook", ReceiverKind::Webhook, true),
];

/// The section `global`.
pub(super) struct Global<'a> {
    fields: BTreeMap<&'a str, Node<'a>>,
    paths: &'a Paths,
}

/// One integration, whose missing fields have global defaults.
struct Reader<'a, 'g> {
    fields: Fields<'a>,
    global: &'g Global<'a>,
    /// Starts the names of its global settings.
    prefix: String,
}

impl<'a> Global<'a> {
    pub(super) fn read(node: Option<&Node<'a>>, paths: &'a Paths) -> Global<'a> {
        let fields = BTreeMap::from_iter(node.into_iter().flat_map(Node::entries));
        fields
            .values()
            .filter(|node| !node.is_kept())
            .for_each(Node::unknown);
        Global { fields, paths }
    }

    fn read_file(&self, node: &Node<'_>) -> Option<String> {
        let path = self.paths.join(node.text()?);
        let text = Files::read(&path);
        let text = text.map_err(|error| format!("cannot read {}: {error}", path.display()));
        Some(node.check(text)?.expose().into())
    }

    /// Takes a secret, which is in the field `name` or in the file that `name_file` names.
    fn secret(&self, fields: &mut Fields<'_>, name: &str) -> Option<String> {
        let file = fields.take(&format!("{name}_file"));
        match (
            fields.text(name),
            file.filter(|node| node.text().as_deref() != Some("")),
        ) {
            (Some(_), Some(file)) => file.fail(format!("set only one of {name} and {name}_file")),
            (text, file) => text.or_else(|| self.read_file(&file?)),
        }
    }
}

/// Adds one entry of `receivers` to the `names` that routes can use, and its integrations to
/// `receivers`.
pub(super) fn read<'a>(
    node: &Node<'a>,
    global: &Global<'a>,
    templates: &Templates,
    names: &mut BTreeSet<String>,
    receivers: &mut BTreeMap<String, AlertReceiver>,
) {
    let mut fields = node.fields();
    let Some(name) = fields
        .text("name")
        .or_else(|| node.fail("`name` is missing"))
    else {
        return;
    };
    if !names.insert(name.clone()) {
        node.fail::<()>("an earlier receiver has this name");
        return;
    }

    for (field, list) in fields.into_rest() {
        let word = field.strip_suffix("_configs");
        let Some((word, kind, send_resolved)) =
            KINDS.into_iter().find(|(known, ..)| Some(*known) == word)
        else {
            list.unknown();
            continue;
        };
        for node in list.items() {
            let mut reader = Reader {
                fields: node.fields(),
                global,
                prefix: if word == "email" {
                    "smtp".into()
                } else {
                    word.into()
                },
            };
            let send_resolved = reader.fields.flag("send_resolved").unwrap_or(send_resolved);
            let Some(mut receiver) = reader.receiver(kind) else {
                continue;
            };

            receiver.imported = true;
            receiver.routing.routed_as = Some(name.clone());
            receiver.routing.send_resolved = send_resolved;
            let key = free_key(&name, word, receivers);
            let checked = crate::check_receiver(&key, &receiver);
            if node
                .check(checked.and_then(|()| receiver.integration().check(Some(templates))))
                .is_some()
            {
                receivers.insert(key, receiver);
            }
        }
    }
}

fn free_key(name: &str, kind: &str, taken: &BTreeMap<String, AlertReceiver>) -> String {
    let mut stem = name.replace(
        |c: char| !c.is_ascii_alphanumeric() && !"-_.:".contains(c),
        "_",
    );
    stem.truncate(STEM_BYTES_MAX);
    let numbered = (2..).map(|number| format!("{stem}.{kind}.{number}"));
    let mut keys = std::iter::once(format!("{stem}.{kind}")).chain(numbered);
    keys.find(|key| !taken.contains_key(key))
        .expect("the numbers do not end")
}

impl<'a> Reader<'a, '_> {
    fn receiver(mut self, kind: ReceiverKind) -> Option<AlertReceiver> {
        let mut receiver = AlertReceiver::new(kind, String::new());
        let http_config = self.http_config(kind);
        if kind == ReceiverKind::Smtp {
            receiver.to = Vec::from_iter(self.fields.text("to"));
            receiver.from = self.take("from").and_then(|node| node.text());
        }
        // The target of these is a key, and their server has a global default.
        let server = match kind {
            ReceiverKind::Pagerduty => Some("url"),
            ReceiverKind::Telegram => Some("api_url"),
            _ => None,
        };
        let server = server.and_then(|name| Some((name.into(), self.take(name)?.text()?.into())));
        receiver.options.extend(server);

        let (name, target) = match kind {
            ReceiverKind::Smtp => ("smarthost", self.mail_server()),
            ReceiverKind::Slack => ("api_url", self.secret("api_url")),
            ReceiverKind::Telegram => ("bot_token", self.secret("bot_token")),
            ReceiverKind::Pagerduty => {
                let service_key = self.secret("service_key");
                if service_key.is_some() {
                    receiver.options.insert("api_version".into(), 1.into());
                    receiver.options.remove("url");
                }
                ("routing_key", service_key.or(self.secret("routing_key")))
            }
            ReceiverKind::Discord | ReceiverKind::Msteams | ReceiverKind::Msteamsv2 => {
                ("webhook_url", self.secret("webhook_url"))
            }
            _ => ("url", self.secret("url")),
        };
        receiver.options.extend(self.fields.node.decode_with(kind)?);
        receiver.http_config = http_config?;
        receiver.target = target
            .or_else(|| self.fields.node.fail(format!("it has no usable `{name}`")))?
            .into();
        Some(receiver)
    }

    fn take(&mut self, name: &str) -> Option<Node<'a>> {
        self.fields.take(name).or_else(|| self.global_field(name))
    }

    fn global_field(&self, name: &str) -> Option<Node<'a>> {
        self.global
            .fields
            .get(format!("{}_{name}", self.prefix).as_str())
            .cloned()
    }

    fn secret(&mut self, name: &str) -> Option<String> {
        let own = self.global.secret(&mut self.fields, name);
        own.or_else(|| {
            self.global_field(name)?
                .text()
                .filter(|text| !text.is_empty())
        })
        .or_else(|| {
            self.global
                .read_file(&self.global_field(&format!("{name}_file"))?)
        })
    }

    /// Returns a URL with all settings of the connection to a mail server.
    fn mail_server(&mut self) -> Option<String> {
        let mut text = |name| self.take(name)?.text().filter(|text| !text.is_empty());
        let (hello, user) = (text("hello"), text("auth_username"));
        let password = self.secret("auth_password");
        let needs_tls = self
            .take("require_tls")
            .and_then(|node| node.flag())
            .unwrap_or(true);
        // Alertmanager prefers PLAIN or LOGIN only if the server has no CRAM-MD5, but all have those.
        if let Some(node) = self
            .take("auth_secret")
            .or(self.take("auth_secret_file"))
            .filter(|_| password.is_none())
        {
            node.fail::<()>("peermon has no CRAM-MD5; use auth_password");
        }
        let identity = self.take("auth_identity");
        if let Some(node) = identity.filter(|node| {
            node.text()
                .filter(|text| !text.is_empty())
                .is_some_and(|text| Some(text) != user)
        }) {
            node.fail::<()>("peermon logs in only as auth_username; remove it");
        }

        let is_implicit = self.take("force_implicit_tls").and_then(|node| node.flag());
        let node = self.take("smarthost")?;
        let address = node.text()?;
        let scheme = if is_implicit.unwrap_or(address.ends_with(":465")) {
            "smtps"
        } else {
            "smtp"
        };
        let url = Url::parse(&format!("{scheme}://{address}"))
            .ok()
            .filter(|url| url.port().is_some());
        let mut url = url.or_else(|| node.fail("expected HOST:PORT"))?;
        if let Some((user, password)) = user.zip(password) {
            // The setters keep `%`, which the mail library would decode.
            url.set_username(&user.replace('%', "%25")).ok()?;
            url.set_password(Some(&password.replace('%', "%25"))).ok()?;
        }
        hello.inspect(|name| url.set_path(name));
        url.set_query(Some(if needs_tls || scheme == "smtps" {
            "tls=required"
        } else {
            "tls=none"
        }));
        Some(url.into())
    }

    /// Mail has only the settings of TLS.
    fn http_config(&mut self, kind: ReceiverKind) -> Option<HttpConfig> {
        let node = match kind {
            ReceiverKind::Smtp => self.take("tls_config"),
            _ => self
                .fields
                .take("http_config")
                .or(self.global.fields.get("http_config").cloned()),
        };
        let Some(node) = node else {
            return Some(HttpConfig::default());
        };
        let mut config: HttpConfig = match kind {
            ReceiverKind::Smtp => node.decode::<TlsConfig>()?.into(),
            _ => node.decode()?,
        };
        node.check(config.import(&|path| self.global.paths.join(path), Files::Read))?;
        Some(config)
    }
}
