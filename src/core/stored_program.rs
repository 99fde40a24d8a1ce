//! Resolves the names by which jobs and workflow steps refer to stored programs. Pure.

use std::collections::BTreeMap;

use crate::image::Image;
use crate::refusal::Refusal;

/// The hint for a name that matches nothing.
pub const NOT_STORED: &str = "`narun list-images` lists the stored programs, which do not include those \
    installed on hosts; for a container image, write `docker://NAME`";

/// The prefix of a digest.
pub const DIGEST: &str = "blake3:";

/// Minimum number of digits in a digest prefix. Shorter strings are often names.
pub const DIGITS_MIN: usize = 6;

/// A program that a retained revision runs.
#[derive(Clone, Debug)]
pub struct StoredProgram {
    pub image: Image,
    /// Its name in `narun list-images`.
    pub object_name: String,
    /// The services that have such a revision.
    pub used_by: Vec<String>,
    /// When the earliest of those revisions was deployed, as a timestamp.
    pub modified: String,
}

/// Resolves a name to a program's images for all platforms. The name is a service (its newest program), or an image
/// name or digest from `narun list-images`, with or without the platform.
pub fn named(programs: &[StoredProgram], name: &str) -> Result<Vec<Image>, Refusal> {
    let wanted = name.trim();
    // A service and a tag could be chosen to look like a digest.
    let is_digest = |digits: &str| digits.len() >= DIGITS_MIN && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let is_digest = wanted.strip_prefix(DIGEST).is_some_and(is_digest);
    let (tagged, digits) = (wanted.replacen(':', "-", 1), wanted.strip_prefix(DIGEST).unwrap_or(wanted).to_lowercase());
    let means: [&dyn Fn(&StoredProgram) -> bool; 3] = [
        &|program| program.object_name == wanted,
        &|program| program.used_by.iter().any(|service| service == wanted),
        &|StoredProgram { image, object_name, .. }| {
            !is_digest
                && object_name.strip_suffix(&format!("-{}-{}", image.platform.os, image.platform.arch)) == Some(&tagged)
                || digits.len() >= DIGITS_MIN && image.hash.to_string().starts_with(&digits)
        },
    ];
    let Some(means) = means.into_iter().find(|means| programs.iter().any(means)) else {
        return Err(Refusal::invalid(format!("no stored program is named `{name}`")));
    };
    let mut newest = BTreeMap::new();
    for program in programs.iter().filter(|program| means(program)) {
        let known = newest.entry(&program.image.platform).or_insert(program);
        if known.modified < program.modified {
            *known = program;
        }
    }
    let image_of = |program: &StoredProgram| {
        let file_name = program.used_by.first().unwrap_or(&program.object_name).clone();
        Image { file_name, ..program.image.clone() }
    };
    Ok(newest.into_values().map(image_of).collect())
}
