//! Chat and push services, against servers that enforce their rules.

use super::service::{
    Answer, Request, Service, about, answer, check_excerpt, firing, outage, utf16_length,
};
use crate::notify::ReceiverKind::{self, Discord, Msteams, Msteamsv2, Ntfy, Slack, Telegram};
use crate::notify::{Error, Message};
use peermon_alert::SendOutcome;
use serde_json::{Value, json};
use std::time::Duration;

/// Slack cuts a long text without an error (its changelog of April 2018, "Truncating really long messages"). The
/// documentation of `chat.postMessage` recommends 4,000 characters. Users have found the limit for attachments.
fn slack(request: &Request) -> Answer {
    let start = |pointer, length| String::from_iter(request.field(pointer).chars().take(length));
    let parts = [
        start("/text", 4_000),
        start("/attachments/0/title", 1_024),
        start("/attachments/0/fallback", 8_000),
        start("/attachments/0/text", 8_000),
    ];
    answer(200, "ok").showing(parts.join("\n"))
}

/// Discord's API documentation: "Execute Webhook" for `wait` and `content`, and "Embed Limits". Without `wait`, a message
/// that is not saved gives no error.
fn discord(request: &Request) -> Answer {
    let limits = [
        ("/content", 2_000),
        ("/embeds/0/title", 256),
        ("/embeds/0/description", 4_096),
    ];
    let is_valid = limits
        .iter()
        .all(|(field, limit)| utf16_length(request.field(field)) <= *limit);
    let text = limits.map(|(field, _)| request.field(field)).join("\n");
    match (is_valid, request.parameter("wait").as_deref()) {
        (true, Some("true")) => answer(200, r#"{"id": "1"}"#).showing(text),
        (false, Some("true")) => answer(400, r#"{"code": 50035, "message": "Invalid Form Body"}"#),
        _ => answer(204, ""),
    }
}

/// Microsoft's "Create Incoming Webhooks" gives a limit of 28 kB, which users have seen applied to UTF-16. A connector
/// reports an error in a body with status 200 ("Rate limiting for connectors").
fn teams_connector(request: &Request) -> Answer {
    match 2 * utf16_length(&request.text) {
        ..=28_672 => {
            answer(200, "1").showing([request.field("/title"), request.field("/text")].join("\n"))
        }
        _ => answer(200, "Microsoft Teams endpoint returned HTTP error 413"),
    }
}

/// A workflow has the same limit, and answers before it posts the card (MicrosoftDocs/msteams-docs, issue 11274).
fn teams_workflow(request: &Request) -> Answer {
    let block = |index| request.field(&format!("/attachments/0/content/body/{index}/text"));
    match 2 * utf16_length(&request.text) {
        ..=28_672 => answer(202, "").showing([block(0), block(1)].join("\n")),
        _ => answer(202, ""),
    }
}

/// The Bot API, "sendMessage" and "Formatting options": a text has 1 to 4,096 characters, and its markup is balanced.
fn telegram(request: &Request) -> Answer {
    let text = request.field("/text");
    let unescaped =
        |mark: &str| text.matches(mark).count() - text.matches(&format!("\\{mark}")).count();
    let is_balanced = match request.field("/parse_mode") {
        "Markdown" => unescaped("_") % 2 == 0 && unescaped("*") % 2 == 0,
        "MarkdownV2" => ["-", ".", "=", "!"].iter().all(|mark| unescaped(mark) == 0),
        "HTML" => unescaped("<b>") == unescaped("</b>"),
        _ => true,
    };
    match is_balanced && (1..=4_096).contains(&utf16_length(text)) {
        true => answer(200, r#"{"ok": true}"#).showing(text),
        false => answer(
            400,
            r#"{"ok": false, "error_code": 400, "description": "Bad Request"}"#,
        ),
    }
}

/// ntfy's "Publishing", under "Limitations" and "Attach local file": a longer body becomes a file. A site can lower the limit.
fn ntfy(limit: usize) -> impl Fn(&Request) -> Answer {
    move |request| match request.text.len() < limit {
        true => answer(200, r#"{"event": "message"}"#).showing(&request.text),
        false => answer(200, r#"{"event": "message", "attachment": {"size": 5000}}"#),
    }
}

fn service(kind: ReceiverKind) -> Service {
    match kind {
        Slack => Service::start(slack),
        Discord => Service::start(discord),
        Msteams => Service::start(teams_connector),
        Msteamsv2 => Service::start(teams_workflow),
        Telegram => Service::start(telegram),
        _ => Service::start(ntfy(4_096)),
    }
}

/// Sends a message, and returns the one text that people see.
async fn shown(kind: ReceiverKind, options: &Value, message: &Message) -> Result<String, Error> {
    let service = service(kind);
    let delivery = service.receiver(kind, options).send(message).await?;
    assert_eq!(delivery.template_error, None);
    let mut shown = service.take_shown();
    assert_eq!(shown.len(), 1, "{kind:?} with {options}");
    Ok(shown.remove(0))
}

fn imported(message: Message) -> Message {
    Message {
        routed_as: Some("ops".into()),
        ..message
    }
}

const KINDS: [ReceiverKind; 6] = [Slack, Discord, Msteams, Msteamsv2, Telegram, Ntfy];

#[tokio::test]
async fn large_group_arrives_with_its_news_and_the_number_of_the_others() -> Result<(), Error> {
    for kind in KINDS {
        for padding in [String::new(), "🔥<\"".repeat(100)] {
            for message in [outage(&padding), imported(outage(&padding))] {
                check_excerpt(&shown(kind, &json!({}), &message).await?);
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn template_of_a_site_is_cut_between_alerts() -> Result<(), Error> {
    let template = "{{ range .Alerts }}<b>{{ .Labels.target }}</b>\n{{ end }}";
    for (kind, option) in [
        (Slack, "text"),
        (Discord, "message"),
        (Msteams, "text"),
        (Msteamsv2, "text"),
        (Telegram, "message"),
    ] {
        let text = shown(kind, &json!({ option: template }), &outage(&"x".repeat(80))).await?;
        check_excerpt(&text);
        assert!(text.contains("<b>zz-new</b>"), "{text}");
    }
    Ok(())
}

#[tokio::test]
async fn one_huge_alert_leaves_room_for_the_next() -> Result<(), Error> {
    let message = about(
        vec![firing(&"é".repeat(40_000)), firing("zz-new")],
        Vec::new(),
    );
    for kind in KINDS {
        let text = shown(kind, &json!({}), &message).await?;
        assert!(
            text.contains("é…") && text.contains("zz-new"),
            "{kind:?}: {text}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn server_of_ntfy_with_a_lower_limit_gets_a_text() -> Result<(), Error> {
    let service = Service::start(ntfy(1_000));
    service.receiver(Ntfy, &json!({})).send(&outage("")).await?;
    check_excerpt(&service.take_shown().concat());
    Ok(())
}

/// The sequences are from Slack's "Formatting text for app surfaces", Mattermost's "Incoming webhooks", Discord's "Message
/// Formatting", Microsoft's "Format cards in Teams", and Telegram's "Formatting options".
#[tokio::test]
async fn labels_stay_text_in_the_default_messages() -> Result<(), Error> {
    let label = "<!channel> @all [runbook](https://a.test/) <a href=x> **bold** {{DATE(x)}}";
    let message = about(vec![firing(label)], Vec::new());
    let slack = ["<!channel>", "@all", "](", "<a", "**"];
    let teams = ["](", "<a", "**", "{{"];
    for (kind, options, sequences) in [
        (Slack, json!({}), &slack[..]),
        (Slack, json!({"channel": "#ops"}), &slack),
        (
            Slack,
            json!({"title": "{{ template `__subject` . }}"}),
            &slack,
        ),
        (
            Slack,
            json!({"text": "{{ (index .Alerts 5).Status }}"}),
            &slack,
        ),
        (Discord, json!({}), &["@all", "runbook](", " <", "**"]),
        (Msteams, json!({}), &teams),
        (Msteamsv2, json!({}), &teams),
    ] {
        for message in [message.clone(), imported(message.clone())] {
            let service = service(kind);
            service.receiver(kind, &options).send(&message).await?;
            let text = service.take_shown().concat();
            assert!(text.contains("runbook"), "{text}");
            for sequence in sequences {
                assert!(
                    !text.contains(sequence),
                    "{kind:?} {options} has {sequence}: {text}"
                );
            }
        }
    }
    for (mode, sequence) in [
        ("HTML", "<a"),
        ("Markdown", " [runbook"),
        ("MarkdownV2", " [runbook"),
    ] {
        let text = shown(
            Telegram,
            &json!({"parse_mode": mode}),
            &imported(message.clone()),
        )
        .await?;
        assert!(
            text.contains("Alerts Firing") && !text.contains(sequence),
            "{mode}: {text}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn template_of_a_site_escapes_only_what_it_asks_to() -> Result<(), Error> {
    let options =
        json!({"text": "{{ .CommonLabels.target }} {{ plainText .CommonLabels.target }}"});
    let text = shown(Slack, &options, &about(vec![firing("<!here>")], Vec::new())).await?;
    assert!(text.ends_with("<!here> &lt;!here&gt;"), "{text}");
    Ok(())
}

/// Discord's "Allowed Mentions Object": an empty `parse` turns all mentions off.
#[tokio::test]
async fn only_the_content_of_a_site_mentions_people_in_discord() -> Result<(), Error> {
    let service = Service::start(|request| {
        answer(200, "").showing(request.json["allowed_mentions"].to_string())
    });
    for options in [json!({}), json!({"content": "@here"})] {
        service
            .receiver(Discord, &options)
            .send(&outage(""))
            .await?;
    }
    assert_eq!(service.take_shown(), [r#"{"parse":[]}"#, "null"]);
    Ok(())
}

#[tokio::test]
async fn telegram_gets_plain_text_if_it_refuses_the_markup() -> Result<(), Error> {
    let options =
        json!({"parse_mode": "Markdown", "message": "*Full:* {{ .CommonLabels.target }}"});
    for (path, start) in [("/mnt/home", "*Full:*"), ("/mnt/scratch_1", "[FIRING]")] {
        let text = shown(Telegram, &options, &about(vec![firing(path)], Vec::new())).await?;
        assert!(text.starts_with(start) && text.contains(path), "{text}");
    }
    Ok(())
}

/// The replies are from Slack's "Evaluating responses" and "Handling errors", Rocket.Chat's issue 5930, Microsoft's "Rate
/// limiting for connectors", Discord's "Rate Limits", and Telegram's "Making requests".
#[tokio::test]
async fn error_in_a_body_is_a_failure_and_shows_no_secret() {
    use SendOutcome::{Failed, TooLarge, TryLater};
    let wait = TryLater(Some(Duration::from_secs(7)));
    for (kind, status, body, outcome, ending) in [
        (
            Slack,
            200,
            r#"{"ok": false, "error": "not_in_channel"}"#,
            Failed,
            "not_in_channel",
        ),
        (
            Slack,
            200,
            r#"{"ok": false, "error": "msg_too_long"}"#,
            TooLarge,
            "msg_too_long",
        ),
        (
            Slack,
            200,
            r#"{"ok": false, "error": "ratelimited"}"#,
            TryLater(None),
            "ratelimited",
        ),
        (
            Slack,
            200,
            r#"{"ok": false, "error": "xoxb-token"}"#,
            Failed,
            "in the body",
        ),
        (Slack, 200, r#"{"success": false}"#, Failed, "in the body"),
        (Slack, 200, "<html>Log in</html>", Failed, "in the body"),
        (Slack, 200, "secret_path", Failed, "in the body"),
        (
            Slack,
            410,
            "channel_is_archived",
            TryLater(None),
            "channel_is_archived",
        ),
        (
            Msteams,
            200,
            "Teams returned HTTP error 429 with an ID",
            TryLater(None),
            "429 Too Many Requests",
        ),
        (
            Msteams,
            200,
            "Webhook message delivery failed",
            Failed,
            "in the body",
        ),
        (
            Discord,
            429,
            r#"{"retry_after": 6.5}"#,
            wait,
            "rate limited",
        ),
        (Discord, 404, r#"{"code": 10015}"#, TryLater(None), "10015"),
        (
            Telegram,
            200,
            r#"{"ok": false, "description": "1:key"}"#,
            Failed,
            "in the body",
        ),
        (
            Telegram,
            429,
            r#"{"ok": false, "parameters": {"retry_after": 7}}"#,
            wait,
            "rate limited",
        ),
        (
            Telegram,
            400,
            r#"{"ok": false, "description": "Bad Request: chat not found"}"#,
            TryLater(None),
            "chat not found",
        ),
        (Ntfy, 429, r#"{"code": 42908}"#, TryLater(None), "42908"),
    ] {
        let service = Service::start(move |_| answer(status, body));
        let result = service.receiver(kind, &json!({})).send(&outage("")).await;
        let error = result.expect_err(body);
        assert_eq!(error.outcome(), outcome, "{body}");
        assert!(error.to_string().ends_with(ending), "{error}");
    }
}

#[tokio::test]
async fn imitations_of_slack_confirm_in_their_own_ways() -> Result<(), Error> {
    for body in [
        "",
        "OK\n",
        r#"{"ok": true}"#,
        r#"{"success": true}"#,
        r#"{"name": "spaces/a"}"#,
    ] {
        let service = Service::start(move |_| answer(200, body));
        service
            .receiver(Slack, &json!({}))
            .send(&outage(""))
            .await?;
    }
    Ok(())
}
