//! Writes the file of a new app's secrets, and keeps it out of git and out of images. Shell.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use data_encoding::HEXLOWER;

use super::recipe::{Project, Recipe, Server};
use super::{Folder, written};
use crate::apps::build_context;
use crate::console::failure::Failure;
use crate::deploy::spec::indented;

/// Not `.env`, which usually has the values for development. Uploads leave out all names that start like this.
pub(super) const OWN_FILE: &str = ".env.narun";

/// The length of a generated secret, in bytes.
const SECRET_LEN: usize = 32;

/// Adds the secrets that `file` lacks. Returns the files that have changed.
pub(super) fn write(folder: &Folder, file: &str, recipe: &Recipe) -> Result<Vec<String>, Failure> {
    let known = narun_spec::dotenv::parse(&folder.read(file).unwrap_or_default());
    let known = known.map_err(|mistakes| Failure::failed(format!("invalid `{file}`:\n{}", indented(&mistakes))))?;
    let (mut lines, mut files) = (String::new(), Vec::new());
    for (name, value) in recipe.secrets.iter().filter(|(name, _)| known.iter().all(|(other, _)| other != *name)) {
        let mut random = [0; SECRET_LEN];
        getrandom::fill(&mut random).map_err(Failure::failed)?;
        lines += &format!("{name}={}\n", value.clone().unwrap_or_else(|| HEXLOWER.encode(&random)));
    }
    let of_image = if let Server::Image(dockerfile, _) = recipe.server {
        let [first, second, last] = build_context::ignore_files(dockerfile);
        Some([first, second].into_iter().find(|name| folder.has(name)).unwrap_or(last))
    } else {
        None
    };
    // The pattern also covers the files of environments, such as `.env.narun.staging`.
    let pattern = if file == OWN_FILE { format!("{file}*\n") } else { format!("{file}\n") };
    for list in [".gitignore".to_owned()].into_iter().chain(of_image) {
        if !build_context::excludes(&folder.read(&list).unwrap_or_default(), Path::new(file)) {
            files.push(append(folder, &list, &pattern, 0o666)?);
        }
    }
    if !lines.is_empty() {
        files.push(append(folder, file, &lines, 0o600)?);
    }
    Ok(files)
}

fn append(folder: &Folder, name: &str, lines: &str, mode: u32) -> Result<String, Failure> {
    let is_open_line = folder.read(name).is_some_and(|text| !text.is_empty() && !text.ends_with('\n'));
    let file = File::options().append(true).create(true).mode(mode).open(folder.0.join(name));
    written(name, file.and_then(|mut file| write!(file, "{}{lines}", if is_open_line { "\n" } else { "" })))
}
