//! The default name of a node. Pure.

use narun_core::ids::{NAME_LEN_MAX, NodeName};

/// The part of a host name before the first dot, in lower case, with `-` for invalid characters.
pub(crate) fn name_of_host(host: &str) -> Option<NodeName> {
    let first = host.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let fit = |c: char| if c.is_ascii_alphanumeric() || c == '-' || c == '_' { c } else { '-' };
    let name: String = first.chars().map(fit).take(NAME_LEN_MAX).collect();
    NodeName::new(name.trim_matches(['-', '_'])).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_names_its_node() {
        for (host, name) in [
            ("vm", Some("vm")),
            ("Web-01.example.org", Some("web-01")),
            ("höst", Some("h-st")),
            ("-x-", Some("x")),
            ("", None),
            ("...", None),
            ("local", None),
        ] {
            assert_eq!(name_of_host(host).map(|name| name.to_string()).as_deref(), name, "{host}");
        }
        assert_eq!(name_of_host(&"x".repeat(300)).unwrap().as_str().len(), NAME_LEN_MAX);
    }
}
