//! The rules between the parts of an app, other than their order. Pure.

use super::Part;
use crate::RunMode;
use crate::mistake::Mistake;

/// Resolves the entries of `connect` that name a part of this app by its key.
pub(super) fn connect(parts: &mut [Part], mistakes: &mut Vec<Mistake>) {
    let known: Vec<_> = parts.iter().map(|part| (part.name.clone(), part.spec.clone())).collect();
    for part in parts {
        for (at, entry) in part.spec.traffic.connect.iter_mut().enumerate() {
            let Some((key, target)) = known.iter().find(|(key, _)| *key == entry.service) else { continue };
            entry.service = target.name.clone();
            let message = match &entry.port {
                _ if target.mode != RunMode::Service => {
                    format!("`{key}` is a schedule, which accepts no connections")
                }
                Some(port) if !target.has_port(port) => format!("`{key}` has no such TCP port"),
                None if target.default_port().is_none() => {
                    format!("`{key}` declares no port; add `ports` to it, or write `{key}:PORT` for an image")
                }
                _ => continue,
            };
            mistakes.push(Mistake::new(format!("services.{}.connect[{at}]", part.name), message));
        }
    }
}

/// Checks that no two parts claim the same route, name or image.
pub(super) fn check(parts: &[Part], mistakes: &mut Vec<Mistake>) {
    for (at, part) in parts.iter().enumerate() {
        for (position, route) in part.spec.traffic.routes.iter().enumerate() {
            let conflict = |other: &Part| {
                let conflict = other.spec.traffic.routes.iter().find_map(|theirs| route.conflict(theirs))?;
                Some(format!("{conflict} the service `{}`", other.name))
            };
            if let Some(message) = parts[..at].iter().find_map(conflict) {
                mistakes.push(Mistake::new(format!("services.{}.routes[{position}]", part.name), message));
            }
        }
        let builds_other = |other: &&Part| {
            let differs = other.image_build.as_ref().zip(part.image_build.as_ref()).is_some_and(|(a, b)| a != b);
            differs && other.spec.container.image == part.spec.container.image
        };
        if let Some(other) = parts[..at].iter().find(builds_other) {
            let message = format!("the service `{}` builds another image with the same name", other.name);
            mistakes.push(Mistake::new(format!("services.{}.image", part.name), message));
        }
        for alias in &part.spec.container.aliases {
            let has_key = parts.iter().find(|other| other.name != part.name && other.name.as_str() == alias);
            let other = has_key.or(parts[..at].iter().find(|other| other.spec.container.aliases.contains(alias)));
            if let Some(other) = other {
                let message = format!("`{alias}` is already a name of the service `{}`", other.name);
                mistakes.push(Mistake::new(format!("services.{}.aliases", part.name), message));
            }
        }
    }
}
