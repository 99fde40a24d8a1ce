//! The recipe for a project with a Dockerfile. Pure.

use std::collections::BTreeMap;

use super::recipe::{Kind, Project, Recipe, Server, Wanted, rails_secrets};

pub(super) const DOCKERFILES: [&str; 2] = ["Dockerfile", "Containerfile"];

/// The port of an image that declares none.
const PORT_DEFAULT: u16 = 8080;

/// SSH, TLS, and the debuggers of Java, Python and Node.js.
const NOT_HTTP: [u16; 6] = [22, 443, 8443, 5005, 5678, 9229];

pub(super) fn recipe(project: &dyn Project, wanted: Wanted<'_>) -> Recipe {
    let file = DOCKERFILES.into_iter().find(|file| project.has(file)).unwrap_or(DOCKERFILES[0]);
    let text = project.read(file).unwrap_or_default();
    let (ports, mut recipe) = (exposed_ports(&text), Recipe::default());
    let port = ports.iter().find(|port| !NOT_HTTP.contains(port)).or(ports.first()).copied().unwrap_or(PORT_DEFAULT);
    if ports.is_empty() {
        recipe.notes.push(format!("`{file}` exposes no TCP port, so the program must listen on `$PORT`, {port}"));
        recipe.env.push(("PORT", port.to_string()));
    } else if ports.len() > 1 {
        recipe.notes.push(format!("`{file}` exposes several ports; change `target` unless {port} serves HTTP"));
    }
    if Kind::Rails.is_in(project) {
        recipe.secrets = rails_secrets(project);
        recipe.volume = (text.contains("WORKDIR /rails") && !wanted.has_postgres).then_some("/rails/storage");
    }
    let is_synchronous = text.contains("gunicorn") && !text.contains("uvicorn");
    Recipe { server: Server::Image(file, port), is_synchronous, ..recipe }
}

/// The TCP ports of the last stage: its own, or else those of an earlier stage or a well-known image that is its base.
fn exposed_ports(dockerfile: &str) -> Vec<u16> {
    let text = dockerfile.replace('\r', "").replace("\\\n", " ").to_lowercase();
    let (mut values, mut stages) = (BTreeMap::new(), BTreeMap::new());
    let (mut stage, mut inherited, mut own) = ("", Vec::new(), Vec::new());
    let effective = |inherited: Vec<u16>, own: Vec<u16>| if own.is_empty() { inherited } else { own };
    for line in text.lines() {
        match &line.split_whitespace().filter(|word| !word.starts_with("--")).collect::<Vec<_>>()[..] {
            ["from", base, rest @ ..] => {
                stages.insert(stage, effective(inherited, std::mem::take(&mut own)));
                let image = base.rsplit('/').next().and_then(|it| it.split([':', '@']).next());
                let known = matches!(image, Some("nginx" | "httpd" | "caddy")).then_some(80);
                inherited = stages.get(base).cloned().unwrap_or_else(|| known.into_iter().collect());
                stage = rest.last().copied().unwrap_or_default();
            }
            ["env", name, value] if !name.contains('=') => drop(values.insert(*name, resolved(value, &values))),
            ["env" | "arg", pairs @ ..] => {
                for (name, value) in pairs.iter().filter_map(|pair| pair.split_once('=')) {
                    values.insert(name, resolved(value, &values));
                }
            }
            ["expose", words @ ..] => {
                own.extend(words.iter().filter_map(|it| resolved(it.trim_end_matches("/tcp"), &values)));
            }
            _ => {}
        }
    }
    effective(inherited, own)
}

/// The port that a word such as `80`, `$port` or `${port:-80}` stands for.
fn resolved(word: &str, values: &BTreeMap<&str, Option<u16>>) -> Option<u16> {
    let word = word.trim_matches(['"', '\'']);
    let Some(variable) = word.strip_prefix('$').map(|it| it.trim_matches(['{', '}'])) else { return word.parse().ok() };
    let (name, default) = variable.split_once(":-").unwrap_or((variable, ""));
    values.get(name).copied().flatten().or_else(|| default.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_of_an_image_are_those_of_its_last_stage() {
        let cases: [(&str, &[u16]); 7] = [
            ("FROM node\r\nexpose 53/udp 3000/tcp \\\r\n  9229\r\nEXPOSE 1", &[3000, 9229, 1]),
            ("FROM node AS dev\nEXPOSE 5173\nFROM docker.io/library/nginx:1", &[80]),
            ("FROM node AS dev\nEXPOSE 9229\nFROM node", &[]),
            ("FROM --platform=a node AS Base\nEXPOSE 3000\nFROM base AS test\nEXPOSE 1\nFROM base", &[3000]),
            ("FROM a\nARG P=8000\nENV A=b PORT=$P\nEXPOSE ${PORT}", &[8000]),
            ("FROM a\nENV PORT \"81\"\nEXPOSE $PORT ${OTHER:-82}", &[81, 82]),
            ("FROM a\n# EXPOSE 80", &[]),
        ];
        for (dockerfile, ports) in cases {
            assert_eq!(exposed_ports(dockerfile), ports, "{dockerfile}");
        }
    }
}
