//! Finds the port in the TOML file of k1s, which has no other setting. Pure.

/// The value of `port` in the table `server`, if the file sets it.
pub fn port_in(text: &str) -> Result<Option<u16>, String> {
    let mut table = String::new();
    for line in text.trim_start_matches('\u{feff}').lines() {
        let line = line.split('#').next().unwrap_or_default();
        let (key, value) = line.split_once('=').unwrap_or((line, ""));
        let key = key.replace([' ', '\t', '"', '\''], "");
        if let Some(name) = key.strip_prefix('[') {
            table = format!("{}.", name.trim_end_matches(']'));
            continue;
        }
        let value = match format!("{table}{key}").as_str() {
            "server.port" => value,
            "server" => {
                let pairs = value.trim().trim_matches(['{', '}']).split(',').filter_map(|pair| pair.split_once('='));
                let mut ports = pairs.filter(|(key, _)| key.trim().trim_matches(['"', '\'']) == "port");
                let Some((_, value)) = ports.next() else { continue };
                value
            }
            _ => continue,
        };
        let wrong = |_| format!("invalid `server.port`: found `{}`, expected a number up to 65535", value.trim());
        return value.trim().replace('_', "").parse().map(Some).map_err(wrong);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_found_in_every_form_of_toml() {
        for text in [
            "# config.toml\n[server]\nport = 6000\n",
            "\u{feff}[other]\r\nport = 1\r\n[ server ] # main\r\n\"port\"=6_000 # why\r\n",
            "server.port = 6000",
            "server = { host = \"a\", port = 6000 }",
        ] {
            assert_eq!(port_in(text), Ok(Some(6000)), "{text}");
        }
        assert_eq!(port_in("port = 1\n[server]\n# port = 2\n"), Ok(None));
        assert!(port_in("[server]\nport = \"6000\"").is_err() && port_in("[server]\nport = 70000").is_err());
    }
}
