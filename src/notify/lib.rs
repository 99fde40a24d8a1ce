//! Sends notifications by HTTP and SMTP. Shell: it keeps no state, and never retries.
//!
//! `address` parses what an admin gives for a target, `text` words a message, and `http` and `mail` send it. A URL is a
//! credential, so no error contains more of it than its origin, and none contains a response's body.

mod address;
mod http;
mod mail;
mod text;

#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::time::Duration;

use narun_crdt::notification::{Delivery, DeliveryError, Format};
use narun_secrets::vault::Vault;

pub use address::{Address, Given, signing_secret};

/// The time limit of an attempt. Receivers respond within seconds, and later messages wait behind this one.
const SENT_WITHIN: Duration = Duration::from_secs(20);

/// Makes one attempt to send a message.
pub async fn send(vault: &Vault, Delivery { format, address, message }: Delivery) -> Result<(), DeliveryError> {
    let opened = vault.open(address.name.as_str(), address.version, &address.bytes);
    let opened = opened.map_err(|error| failure(format!("cannot decrypt the URL: {error}")))?;
    let address = Address::decode(&opened).ok_or_else(|| failure("a later version of narun has stored the URL"))?;
    let sent = async {
        match format {
            Format::Smtp => mail::send(&address, &message).await,
            _ => http::send(format, &address, &message).await,
        }
    };
    let late = |_| Err(failure(format!("no response within {} s", SENT_WITHIN.as_secs())));
    tokio::time::timeout(SENT_WITHIN, sent).await.unwrap_or_else(late)
}

fn failure(message: impl Display) -> DeliveryError {
    DeliveryError::new(message)
}
