//! Words a message for people. Pure.

use narun_crdt::notification::{Message, Notice, State};

/// One line that says what the message is about.
pub(crate) fn title(message: &Message) -> String {
    let count = |state| message.notices.iter().filter(|notice| notice.state == state).count();
    let plural = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let summary = match &message.notices[..] {
        [one] if one.state == State::Resolved => format!("{}: {} resolved", one.about.name(), one.about.code),
        [one] => format!("{}: {}", one.about.name(), one.about.code),
        _ => {
            let (started, resolved, occurred) = (count(State::Started), count(State::Resolved), count(State::Occurred));
            let parts = [
                (started > 0).then(|| plural(started, "problem")),
                (resolved > 0).then(|| format!("{resolved} resolved")),
                (occurred > 0).then(|| plural(occurred, "event")),
            ];
            parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
        }
    };
    format!("[{}] {summary}", message.title)
}

/// The notices, one paragraph each, in at most `len_max` bytes after `escape`. Those that do not fit are counted.
pub(crate) fn body(message: &Message, len_max: usize, escape: fn(&str) -> String) -> String {
    /// The space for the last line.
    const RESERVED: usize = 80;
    let (mut text, mut shown) = (String::new(), 0);
    for notice in &message.notices {
        let paragraph = escape(&paragraph(notice));
        if text.len() + paragraph.len() + RESERVED > len_max {
            break;
        }
        text.push_str(&paragraph);
        shown += 1;
    }
    match message.notices.len() - shown + message.omitted as usize {
        0 => text.trim_end().to_owned(),
        more => format!("{text}... and {more} more; `narun status` lists the current problems"),
    }
}

fn paragraph(Notice { state, about, message, hint, at, .. }: &Notice) -> String {
    let state = match state {
        State::Started => "PROBLEM",
        State::Resolved => "RESOLVED",
        State::Occurred => "EVENT",
    };
    let hint = if hint.is_empty() { String::new() } else { format!("hint: {hint}\n") };
    let time = at.to_string();
    let time = time.split('.').next().unwrap_or_default();
    format!("{state} {} ({time}Z): {message}\n{hint}\n", about.name())
}

/// Keeps a chat from reading mentions and disguised links in text. A zero-width space breaks their syntax.
pub(crate) fn for_chat(text: &str) -> String {
    text.replace('@', "@\u{200b}").replace("](", "]\u{200b}(")
}

/// Slack also reads these three characters as markup.
pub(crate) fn for_slack(text: &str) -> String {
    for_chat(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
