//! What `command` means beside a deployed file. Pure.
//!
//! `command` is the file's interpreter. Specifications of the NATS-based narun also use it in two ways that could never
//! start with that meaning, so every deploy rewrites them. A second rewrite changes nothing.

use narun_core::ids::FileName;
use narun_core::image::Image;
use narun_core::platform::Platform;

use crate::ServiceSpec;

/// Programs that take a script, and cannot run a native binary. A version may follow the name.
const INTERPRETERS: [&str; 13] =
    ["sh", "bash", "dash", "ash", "zsh", "ksh", "python", "node", "nodejs", "ruby", "perl", "php", "lua"];

/// Finds a program by its name.
const ENV: &str = "/usr/bin/env";

impl ServiceSpec {
    /// Rewrites a `command` that is not the interpreter of the deployed binaries.
    ///
    /// A `command` that names a binary is removed. A `command` that runs a script from `args` becomes a program of the
    /// hosts. The binaries are then taken out of `images` and mounted in the working directory, and the caller must
    /// store each as a file of the returned name.
    pub fn resolve_command(&mut self, images: &mut Vec<Image>) -> Result<Vec<(FileName, Image)>, String> {
        let are_binaries = !images.is_empty() && images.iter().all(Image::is_binary);
        let is_plain = are_binaries && self.release.command_args.is_none() && self.container.image.is_none();
        let Some(command) = self.command.clone().filter(|_| is_plain) else { return Ok(Vec::new()) };
        let are_native = images.iter().all(|image| image.platform != Platform::any());
        let name = command.strip_prefix("./").unwrap_or(&command);
        // The service's name was the default of `command`.
        if images.iter().any(|image| image.file_name == name) || are_native && name == self.name.as_str() {
            self.command = None;
            return Ok(Vec::new());
        }
        let program = name.rsplit('/').next().unwrap_or_default();
        let is_interpreter = INTERPRETERS.contains(&program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'));
        if !(are_native && is_interpreter) || self.args.is_empty() {
            return Ok(Vec::new());
        }
        if !command.starts_with('/') {
            self.args.insert(0, command);
            self.command = Some(ENV.to_owned());
        }
        // A fat binary has an image for each of its platforms.
        images.dedup_by_key(|image| image.hash);
        images.drain(..).map(|image| Ok((self.mount_binary(&image.file_name)?, image))).collect()
    }

    fn mount_binary(&mut self, file_name: &str) -> Result<FileName, String> {
        let cannot = |why: String| {
            format!("`command` runs a script, but `{file_name}` cannot be placed in the working directory: {why}")
        };
        let name = FileName::new(&format!("{}.{file_name}", self.name)).map_err(|error| cannot(error.to_string()))?;
        if self.files().any(|other| *other == name) {
            return Err(cannot("another file has this name".to_owned()));
        }
        self.mount(file_name, name.clone()).map_err(cannot)?;
        Ok(name)
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::BlobHash;

    use super::*;

    fn tool(platform: Platform) -> Image {
        let hash = BlobHash::of(platform.to_string().as_bytes());
        Image { platform, hash, size: 1, file_name: "tool".to_owned(), release: None, container: None }
    }

    fn spec(fields: &str) -> ServiceSpec {
        ServiceSpec::parse(&format!("{{name: backup, tag: v1, {fields}}}")).unwrap()
    }

    #[test]
    fn only_commands_that_cannot_interpret_the_file_are_rewritten() {
        for (fields, is_native, is_mounted, words) in [
            ("command: tool, args: [a]", true, false, "a"),
            ("command: ./tool", false, false, ""),
            ("command: backup", true, false, ""),
            ("command: /bin/sh, args: [/srv/a.sh]", true, true, "/bin/sh /srv/a.sh"),
            ("command: python3.12, args: [a.py]", true, true, "/usr/bin/env python3.12 a.py"),
            ("command: backup", false, false, "backup"),
            ("command: /bin/sh, args: [a]", false, false, "/bin/sh a"),
            ("command: /usr/bin/valgrind, args: [a]", true, false, "/usr/bin/valgrind a"),
        ] {
            let mut spec = spec(fields);
            let mut images = vec![tool(if is_native { Platform::new("linux", "amd64") } else { Platform::any() })];
            let mounted = spec.resolve_command(&mut images).unwrap();
            let found: Vec<&str> = spec.command.iter().chain(&spec.args).map(String::as_str).collect();
            assert_eq!((found.join(" ").as_str(), images.is_empty()), (words, is_mounted), "{fields}");
            assert_eq!(mounted.len(), usize::from(is_mounted));
            assert!(spec.files().eq(mounted.iter().map(|(name, _)| name)));

            let before = spec.clone();
            assert!(spec.resolve_command(&mut images).unwrap().is_empty() && spec == before, "{fields}");
        }
    }

    #[test]
    fn two_binaries_of_one_name_cannot_both_be_mounted() {
        let mut images = ["amd64", "arm64"].map(|arch| tool(Platform::new("linux", arch))).to_vec();
        let error = spec("command: /bin/sh, args: [a.sh]").resolve_command(&mut images).unwrap_err();
        assert!(error.contains("`tool` cannot be placed"), "{error}");
    }
}
