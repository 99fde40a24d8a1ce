//! Addresses and the requests for each format. `tests/real/notifications` sends them to real receivers.

use serde_json::Value;

use narun_core::time::Wall;
use narun_crdt::notification::{About, Format, Kind, Message, Notice, State};

use crate::{Address, Given, http, mail};

fn parsed(given: &Given<'_>) -> Result<(Address, Format), String> {
    Address::parse(given, [7; 32]).map_err(|refusal| refusal.message)
}

fn message(count: usize, text: &str) -> Message {
    let notice = Notice {
        incident: 1,
        state: State::Started,
        about: About { kind: Kind::Service, code: "instances-failing".into(), names: vec!["web".into()] },
        message: text.into(),
        hint: "see the logs".into(),
        at: Wall(1_000),
    };
    Message {
        id: "msg_1".into(), title: "größe".into(), sender: "n1".into(), notices: vec![notice; count], omitted: 0
    }
}

fn request(format: Format, url: &str, message: &Message) -> hyper::Request<Vec<u8>> {
    let (address, _) = parsed(&Given { url, format: Some(format), ..Given::default() }).unwrap();
    http::request(format, &Address::decode(&address.encode()).unwrap(), message, 5).unwrap()
}

#[test]
fn the_url_selects_the_format_and_only_its_origin_is_shown() {
    for (url, format, origin) in [
        ("https://hooks.slack.com/services/T/B/secret\r\n", Format::Slack, "https://hooks.slack.com"),
        ("HTTPS://Canary.Discord.com/api/webhooks/1/secret", Format::Discord, "https://canary.discord.com"),
        ("https://:secret@ntfy.sh/topic", Format::Ntfy, "https://ntfy.sh"),
        ("http://[::1]:8080/hook?key=secret", Format::Webhook, "http://[::1]:8080"),
    ] {
        let (address, found) = parsed(&Given { url, ..Given::default() }).unwrap();
        assert_eq!((found, address.origin().as_str()), (format, origin));
    }
}

#[test]
fn invalid_targets_are_refused_without_quoting_secrets() {
    let to = ["ops@example.com".to_owned()];
    let mail = |url| Given { url, from: Some("narun@example.com"), to: &to, ..Given::default() };
    let web = |url| Given { url, ..Given::default() };
    for (given, reason) in [
        (web("example.com/hunter2"), "invalid URL"),
        (web("ftp://example.com/hunter2"), "invalid URL"),
        (web("https://example.com/a hunter2"), "one word"),
        (web("https://ntfy.sh/"), "no topic"),
        (web("http://example.com:/hunter2"), "a port"),
        (web("smtp://u:hunter2@example.com"), "needs a sender"),
        (mail("smtp://u:12/hunter2@example.com"), "%2F"),
        (mail("smtp+plain://u:hunter2@example.com"), "unencrypted"),
        (mail("https://example.com/hunter2"), "only a mail"),
        (Given { from: Some("a@b.c\r\nBcc: d@e.f"), ..mail("smtp://example.com") }, "invalid email address"),
        (Given { signing_secret: Some("hunter2"), ..web("https://example.com") }, "invalid signing secret"),
        (Given { format: Some(Format::Smtp), ..web("https://example.com") }, "cannot be sent"),
        (Given { roots: Some("hunter2"), ..web("https://example.com") }, "invalid root certificate"),
    ] {
        let error = parsed(&given).err().unwrap();
        assert!(error.contains(reason) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn credentials_move_from_the_url_to_a_header() {
    let request = request(Format::Ntfy, "https://me:p%40ss+@example.com/topic", &message(1, "x"));
    assert_eq!(request.uri(), "https://example.com/topic");
    assert_eq!(request.headers()["authorization"], "Basic bWU6cEBzcys=");
    assert!(request.headers()["title"].to_str().unwrap().starts_with("=?UTF-8?B?"));
}

#[test]
fn text_stays_text_in_chats() {
    let message = message(1, "<!channel> @everyone [bank](https://example.com)");
    let body =
        |format| serde_json::from_slice::<Value>(request(format, "https://example.com", &message).body()).unwrap();
    let (slack, discord) = (body(Format::Slack), body(Format::Discord));
    assert!(slack["text"].as_str().unwrap().contains("&lt;!channel&gt;"));
    for text in [&slack["text"], &discord["content"]].map(|text| text.as_str().unwrap()) {
        assert!(!text.contains("@everyone") && !text.contains("]("), "{text}");
    }
    assert_eq!(discord["allowed_mentions"]["parse"], serde_json::json!([]));
}

#[test]
fn long_messages_fit_the_receivers_and_count_the_rest() {
    let message = Message { omitted: 7, ..message(100, &"é@".repeat(100)) };
    let discord: Value =
        serde_json::from_slice(request(Format::Discord, "https://example.com", &message).body()).unwrap();
    let text = discord["content"].as_str().unwrap();
    let shown = text.matches("PROBLEM").count();
    assert!(text.len() <= 2_000 && shown > 0 && text.contains(&format!("and {} more", 107 - shown)), "{text}");
    assert!(request(Format::Ntfy, "https://example.com/t", &message).body().len() <= 4_096);
}

#[test]
fn a_mail_has_the_id_of_its_message() {
    let to = ["Ops <ops@example.com>".to_owned()];
    let given = Given { url: "smtp://example.com", from: Some("narun@example.org"), to: &to, ..Given::default() };
    let mail = mail::mail(&parsed(&given).unwrap().0, &message(1, "x")).unwrap().formatted();
    assert!(String::from_utf8(mail).unwrap().contains("Message-ID: <msg_1@example.org>\r\n"));
}

#[tokio::test]
async fn a_refused_recipient_is_named_and_the_others_get_the_mail_once() {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("smtp+plain://{}?ehlo=n1.example.org", listener.local_addr().unwrap());
    let (delivered, mut deliveries) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        loop {
            let (reader, mut writer) = listener.accept().await.unwrap().0.into_split();
            let (mut lines, mut recipients, mut is_data) = (BufReader::new(reader).lines(), Vec::new(), false);
            writer.write_all(b"220 mail\r\n").await.unwrap();
            while let Ok(Some(line)) = lines.next_line().await {
                assert!(!line.starts_with("EHLO") || line == "EHLO n1.example.org", "{line}");
                recipients.extend(line.strip_prefix("RCPT TO:").map(str::to_owned));
                let reply = match line.as_str() {
                    "." => {
                        recipients.drain(..).for_each(|to| delivered.send(to).unwrap());
                        "250 ok"
                    }
                    _ if is_data => continue,
                    "DATA" => "354 go on",
                    _ if line.contains("<gone@") => "550 no such user",
                    _ => "250 ok",
                };
                is_data = line == "DATA";
                let _ = writer.write_all(format!("{reply}\r\n").as_bytes()).await;
            }
        }
    });
    let to = ["a@example.org", "gone@example.org", "b@example.org", "c@example.org"].map(str::to_owned);
    let given = Given { url: &url, from: Some("narun@example.org"), to: &to, ..Given::default() };
    let error = mail::send(&Address::parse(&given, [7; 32]).unwrap().0, &message(1, "down")).await.unwrap_err();
    assert!(
        error.is_partial && error.message.contains("`gone@example.org`") && error.message.contains("550"),
        "{error:?}"
    );
    let received: Vec<String> = std::iter::from_fn(|| deliveries.try_recv().ok()).collect();
    assert_eq!(received, ["<a@example.org>", "<b@example.org>", "<c@example.org>"]);
}
