//! Reads the users in the secret of a `basicAuth`. Pure.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};

/// How the hashes of `htpasswd` and crypt(3) start, apart from bcrypt. Taking one for a password would let it log in.
const OTHER_HASHES: [&str; 9] = ["$apr1$", "$1$", "$5$", "$6$", "$y$", "$argon2", "{SHA}", "{SSHA}", "{PLAIN}"];

#[derive(PartialEq, Eq, Default)]
pub(crate) struct Users {
    pub(crate) by_name: BTreeMap<String, Password>,
    /// What is wrong with the first line that was skipped. It continues a sentence, and quotes nothing of the secret.
    pub(crate) mistake: Option<String>,
}

#[derive(PartialEq, Eq)]
pub(crate) enum Password {
    /// The SHA-256 of a plain password. The time that a comparison takes reveals nothing of the password.
    Digest(Vec<u8>),
    Bcrypt(String),
}

pub(crate) fn parse(text: &[u8]) -> Users {
    let (text, mut users) = (String::from_utf8_lossy(text), Users::default());
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
        match parse_line(line) {
            Ok((name, password)) => drop(users.by_name.insert(name.to_owned(), password)),
            Err(why) => {
                _ = users.mistake.get_or_insert(format!("has {why} in line {number}, so that user cannot log in"));
            }
        }
    }
    if users.by_name.is_empty() {
        users.mistake.get_or_insert("has no line `USER:PASSWORD`".to_owned());
    }
    users
}

fn parse_line(line: &str) -> Result<(&str, Password), &'static str> {
    let is_complete = |(name, password): &(&str, &str)| !name.is_empty() && !password.is_empty();
    let (name, password) = line.split_once(':').filter(is_complete).ok_or("no `USER:PASSWORD`")?;
    if ["$2a$", "$2b$", "$2y$"].iter().any(|start| password.starts_with(start)) {
        // nginx and Apache allow a comment after the hash.
        let password = password.split([':', ' ', '\t']).next().unwrap_or_default();
        password.parse::<bcrypt::HashParts>().map_err(|_| "an invalid bcrypt hash")?;
        return Ok((name, Password::Bcrypt(password.to_owned())));
    }
    if OTHER_HASHES.iter().any(|start| password.starts_with(start)) || password.starts_with("$$2") {
        return Err("a hash other than that of `htpasswd -B`");
    }
    Ok((name, Password::Digest(digest(&SHA256, password.as_bytes()).as_ref().to_vec())))
}
