//! Substitutes the values of secrets for `${NAME}` in other variables. Pure.

use zeroize::Zeroizing;

/// Replaces each reference for which `value_of` has a value. `$${NAME}` yields a literal `${NAME}`. In the user or the
/// password of a URL, the value is percent-encoded, because a generated password often has a `/` or an `@`.
pub fn with_secrets<'a>(text: &str, value_of: impl Fn(&str) -> Option<&'a [u8]>) -> Zeroizing<Vec<u8>> {
    let credentials = text.find("://").map(|at| at + 3).and_then(|start| {
        let authority = text[start..].split(['/', '?', '#']).next()?;
        Some(start..start + authority.rfind('@')?)
    });
    let (mut out, mut done) = (Zeroizing::new(Vec::new()), 0);
    for (at, _) in text.match_indices("${") {
        let name = text[at + 2..].split_once('}').map(|(name, _)| name).filter(|_| at >= done);
        let Some((name, value)) = name.and_then(|name| Some((name, value_of(name)?))) else { continue };
        let (before, end) = (&text[done..at], at + name.len() + 3);
        out.extend(before.as_bytes());
        done = end;
        if before.ends_with('$') {
            out.extend(&text.as_bytes()[at + 1..end]);
        } else if credentials.as_ref().is_some_and(|range| range.contains(&at)) {
            for byte in value {
                match byte.is_ascii_alphanumeric() || b"-._~".contains(byte) {
                    true => out.push(*byte),
                    false => out.extend(format!("%{byte:02X}").as_bytes()),
                }
            }
        } else {
            out.extend(value);
        }
    }
    out.extend(&text.as_bytes()[done..]);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_encoded_only_in_the_credentials_of_a_url() {
        let cases = [
            ("postgres://app:${P}@db:5432/app", "postgres://app:a%2Fb%40%24%7BP%7D@db:5432/app"),
            ("https://host/${P}?to=a@b", "https://host/a/b@${P}?to=a@b"),
            ("password=${P} ${OTHER} ${", "password=a/b@${P} ${OTHER} ${"),
            ("$${P}${P}é", "${P}a/b@${P}é"),
        ];
        for (text, expected) in cases {
            let found = with_secrets(text, |name| (name == "P").then_some(&b"a/b@${P}"[..]));
            assert_eq!(str::from_utf8(&found), Ok(expected));
        }
    }
}
