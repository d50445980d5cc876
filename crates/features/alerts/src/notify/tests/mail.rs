//! Mail, against a server that answers each recipient by itself (RFC 5321, sections 3.3 and 4.2.1).

use super::service::{about, firing};
use super::{integration, server};
use crate::notify::{Error, Integration, MailRefusal, Message, ReceiverKind};
use peermon_alert::SendOutcome;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::sync::mpsc;

/// Starts a server that answers a recipient such as `550@x.test` with that code. It takes two recipients in a transaction
/// (section 4.5.3.1.10), and lines of 1,000 bytes (section 4.5.3.1.6). It reports the recipients and the text of each mail.
fn mail_server(greeting: u16) -> (SocketAddr, mpsc::Receiver<String>) {
    server(move |mut stream, accepted| {
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        let mut recipients = Vec::new();
        write!(stream, "{greeting} ready\r\n")?;
        while let Some(line) = lines.next() {
            let code = match line
                .strip_prefix("RCPT TO:<")
                .and_then(|to| to.split('@').next())
            {
                Some(_) if recipients.len() == 2 => 452,
                Some(name) => name.parse().unwrap_or_else(|_| {
                    recipients.push(name.to_string());
                    250
                }),
                None if line == "DATA" => {
                    stream.write_all(b"354 continue\r\n")?;
                    let text = Vec::from_iter(lines.by_ref().take_while(|line| line != "."));
                    let is_valid = text.iter().all(|line| line.len() <= 998);
                    if is_valid {
                        accepted
                            .send(format!("{}\n{}", recipients.join(" "), text.join("\n")))
                            .ok();
                    }
                    if is_valid { 250 } else { 500 }
                }
                None => 250,
            };
            stream.write_all(format!("{code} reply\r\n").as_bytes())?;
        }
        Ok(())
    })
}

fn receiver(server: SocketAddr, names: &[&str]) -> Integration {
    let mut receiver = integration(ReceiverKind::Smtp, format!("smtp://{server}"));
    receiver.to = names.iter().map(|name| format!("{name}@x.test")).collect();
    receiver
}

fn message() -> Message {
    about(vec![firing(&"<b>".repeat(1_000))], Vec::new())
}

fn recipients(accepted: &mpsc::Receiver<String>) -> String {
    let lists = accepted
        .try_iter()
        .map(|mail| mail.lines().take(1).collect::<String>());
    Vec::from_iter(lists).join(" ")
}

#[tokio::test]
async fn each_address_is_accepted_deferred_or_refused_by_itself() -> Result<(), Error> {
    let (server, accepted) = mail_server(220);
    let names = ["421", "ann", "bob", "eve", "550", "452", "joe", "454"];
    let delivery = receiver(server, &names).send(&message()).await?;

    assert_eq!(recipients(&accepted), "ann bob eve joe");
    assert_eq!(
        delivery.refusals,
        ["mail to 550@x.test was refused: the server returned 550"]
    );
    let deferred = Vec::from_iter(delivery.deferred.iter().map(|mail| mail.to.as_str()));
    assert_eq!(deferred, ["421@x.test", "452@x.test", "454@x.test"]);
    Ok(())
}

#[tokio::test]
async fn mail_that_nobody_gets_is_a_failure() {
    for (greeting, outcome) in [
        (220, SendOutcome::Failed),
        (421, SendOutcome::TryLater(None)),
    ] {
        let (server, _) = mail_server(greeting);
        let result = receiver(server, &["550", "450"]).send(&message()).await;
        assert_eq!(result.expect_err("no delivery").outcome(), outcome);
    }
}

#[tokio::test]
async fn address_that_waits_for_earlier_mail_gets_the_same_text_later() -> Result<(), Error> {
    let (server, accepted) = mail_server(220);
    let receiver = receiver(server, &["ann", "bob"]);
    let message = Message {
        waiting_addresses: ["bob@x.test".into()].into(),
        ..message()
    };
    let mut mail = receiver.send(&message).await?.deferred.remove(0);
    receiver.resend(&mail).await.expect("a delivery");
    let [first, second] = [(); 2].map(|()| accepted.try_recv().expect("a mail"));
    assert_eq!(first.replacen("ann", "bob", 1), second);

    mail.to = "450@x.test".into();
    assert!(matches!(
        receiver.resend(&mail).await,
        Err(MailRefusal::Temporary(_))
    ));
    mail.to = "550@x.test".into();
    assert!(matches!(
        receiver.resend(&mail).await,
        Err(MailRefusal::Permanent(_))
    ));
    Ok(())
}

#[tokio::test]
async fn labels_stay_text_in_html() -> Result<(), Error> {
    let (server, accepted) = mail_server(220);
    let mut receiver = receiver(server, &["ann"]);
    let html = "{{ template `email.default.html` . }}{{ plainText .CommonLabels.target }}";
    receiver.options.insert("html".into(), html.into());
    receiver
        .send(&about(vec![firing("<b>")], Vec::new()))
        .await?;

    let mail = accepted.try_recv().expect("a mail").replace("=\n", "");
    assert!(
        mail.contains("</pre>&lt;b&gt;") && !mail.contains("<b>"),
        "{mail}"
    );
    Ok(())
}
