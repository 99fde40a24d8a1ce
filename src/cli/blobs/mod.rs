//! `narun image` and `narun list-images`: lists and removes stored blobs, and stores container images. Wiring, plus
//! pure table formatting.

pub(crate) mod registry;

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use narun_client::wire::containers::{Load, Pull, StoredImage};
use narun_client::wire::states::CopyState;
use narun_client::wire::stores::{BlobCopy, Cleaned, Collection, ImageDeletion, Store, StoredBlob};
use narun_client::{Client, ClientError, wire};
use narun_core::oci::Reference;

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::escape::fields;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;
use crate::deploy::container;

#[derive(Subcommand, Debug)]
pub(crate) enum Image {
    #[command(alias = "ls")]
    List(List),
    /// Show why an image is kept, which nodes store it, and the progress of transfers
    #[command(alias = "inspect", after_long_help = "Examples:\n  narun image info web:v1\n  narun image info 3f9a1c")]
    Info {
        #[command(flatten)]
        name: Name,
    },
    /// Store the container images of an archive, so that they need no registry
    ///
    /// Reads what `docker save`, `podman save`, buildah and skopeo write, also compressed with gzip or zstd. Services
    /// get a new image at their next deploy. JSON keys: image, digest, platforms, size.
    #[command(after_long_help = "\
Examples:
  narun image load shop.tar
  docker save shop:1.4 | narun image load")]
    Load {
        /// The archive; `-` is standard input
        #[arg(value_name = "FILE", default_value = "-")]
        file: PathBuf,
        /// Name for the image, in place of the one in the archive
        #[arg(long)]
        name: Option<Reference>,
        /// Store no name, and print one with a digest that can be deployed through this node for six hours
        #[arg(long)]
        temporary: bool,
    },
    /// Pull a container image, and keep it under its name
    ///
    /// A deploy pulls what it needs, so this is only for later use without the registry. JSON keys: image, digest,
    /// platforms, size.
    #[command(after_long_help = "Example:\n  narun image pull postgres:16")]
    Pull {
        /// Such as `postgres:16` or `ghcr.io/acme/shop:1.4`
        image: Reference,
    },
    /// Show storage use and transfer totals for each node
    ///
    /// Columns and JSON keys: NODE BLOBS SIZE LIMIT PARTIAL RECLAIMABLE SENT RECEIVED. SIZE counts a binary twice if it
    /// also has an executable copy. PARTIAL is the size of unfinished transfers. SENT and RECEIVED are totals since the
    /// node started.
    #[command(alias = "df", after_long_help = "Example:\n  narun image usage")]
    Usage,
    /// Remove an image from all nodes
    ///
    /// Fails if a current revision, a running instance, a shared file or a job needs the image.
    #[command(alias = "rm", after_long_help = "Example:\n  narun image delete web:v1 --force")]
    Delete {
        #[command(flatten)]
        name: Name,
        /// Remove the image even if it is kept for a rollback or a restore, which then becomes impossible
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        care: Care,
    },
    /// Free disk space on all nodes
    ///
    /// Removes unreferenced blobs, copies beyond the three that the cluster keeps, and interrupted transfers. Without
    /// --keep, all rollbacks remain possible.
    #[command(alias = "prune", after_long_help = "Examples:\n  narun image gc\n  narun image gc --keep 3 --dry-run")]
    Gc {
        /// Also discard all but N earlier versions of each service, and of each stored container image
        #[arg(long, value_name = "N")]
        keep: Option<u32>,
        #[command(flatten)]
        care: Care,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Name {
    /// Name or digest from `narun image list --all`, SERVICE:TAG, `docker://NAME` for a container image, or a service
    /// name for all its images and files
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    image: String,
}

#[derive(Args, Debug)]
pub(crate) struct Care {
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation when a rollback or a restore would become impossible
    #[arg(short, long)]
    yes: bool,
}

/// List the binaries of all retained revisions, and the container images
///
/// Columns and JSON keys: OBJECT_NAME SIZE MODIFIED TAG OS ARCH DIGEST NODES USED_BY; with --all: DIGEST SIZE NAMES
/// KEPT_FOR NODES. The table abbreviates digests. JSON has full digests, and sizes in bytes.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun list-images\n  narun image list --all -o json")]
pub(crate) struct List {
    /// List all stored blobs and why they are kept, including files, job programs, artifacts and unreferenced blobs
    #[arg(short, long)]
    all: bool,
}

impl Image {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let is_new = !matches!(self, Self::List(List { all: false }) | Self::Load { .. } | Self::Pull { .. });
        let Err(failure) = self.ask(&client, output).await else { return Ok(()) };
        if is_new
            && matches!(failure, Failure::Said { code: 1, .. })
            && client.stores().await.is_err_and(|error| error.is_not_found())
        {
            return Err(Failure::failed("this command requires narun 0.12 on the node")
                .hint("upgrade the node, or connect to another one"));
        }
        Err(failure)
    }

    async fn ask(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::List(list) => list.run(client, output).await,
            Self::Info { name } => {
                let blobs = client.image(&name.image).await?;
                output.answer(&blobs, || blobs.iter().map(info_text).collect::<Vec<_>>().join("\n"))
            }
            Self::Load { file, name, temporary } => {
                if file.as_os_str() == "-" && std::io::stdin().is_terminal() {
                    return Err(Failure::usage("no archive was given")
                        .hint("pass a file, or pipe `docker save` into this command"));
                }
                let stored =
                    container::send(client, &file, &Load { name: name.map(|name| name.to_string()), temporary })
                        .await?;
                output.answer(&stored, || stored.iter().map(|image| stored_text("loaded", image)).collect())
            }
            Self::Pull { image } => {
                let pull = Pull { image: image.to_string(), keep: true, ..Pull::default() };
                let stored = StoredImage::of(&container::follow(client, &pull).await?);
                output.answer(&stored, || stored_text("pulled", &stored))
            }
            Self::Usage => {
                let stores = client.stores().await?;
                stores.iter().for_each(|store| warn(&store.node, store.error.as_deref()));
                output.answer(&stores, || usage_text(&stores))
            }
            Self::Delete { name, force, care } => {
                let delete = async |dry_run| client.delete_image(&name.image, &ImageDeletion { force, dry_run }).await;
                care.clean(force, delete, output).await
            }
            Self::Gc { keep, care } => {
                let collect = async |dry_run| client.collect_garbage(&Collection { keep, dry_run }).await;
                care.clean(keep.is_some(), collect, output).await
            }
        }
    }
}

impl Care {
    /// Asks for confirmation if anything would be lost. The argument of `clean` selects a dry run.
    async fn clean(
        self,
        may_release: bool,
        clean: impl AsyncFn(bool) -> Result<Cleaned, ClientError>,
        output: &mut Output,
    ) -> Result<(), Failure> {
        if may_release && !self.dry_run && !self.yes {
            let lost: Vec<String> = clean(true).await?.released.into_iter().map(|one| one.text).collect();
            if !confirmed(&format!("This discards {}.", lost.join(", ")), lost.is_empty())? {
                return Err(Failure::failed("nothing was deleted"));
            }
        }
        let cleaned = clean(self.dry_run).await?;
        cleaned.nodes.iter().for_each(|store| warn(&store.node, store.error.as_deref()));
        output.answer(&cleaned, || cleaned_text(&cleaned, self.dry_run))
    }
}

impl List {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        if self.all {
            let blobs = client.stored_blobs().await?;
            return output.answer(&blobs, || all_text(&blobs));
        }
        let images = client.images().await?;
        if images.is_empty() {
            note("no images: no service has a stored binary");
        }
        output.answer(&images, || text(&images))
    }
}

fn warn(node: &str, error: Option<&str>) {
    if let Some(error) = error {
        note(format!("warning: node `{node}`: {error}"));
    }
}

fn stored_text(verb: &str, StoredImage { image, digest, platforms, size }: &StoredImage) -> String {
    format!("{verb} `{image}`: {}, {}, {}\n", words::digest(digest), platforms.join(", "), words::size(*size))
}

fn is_unknown(copy: &BlobCopy) -> bool {
    copy.state == CopyState::Unknown
}

fn all_text(blobs: &[StoredBlob]) -> String {
    let row = |blob: &StoredBlob| {
        let mut kinds: Vec<&str> = blob.kept_for.iter().map(|one| one.kind.as_str()).collect();
        kinds.sort_unstable();
        kinds.dedup();
        let nodes: Vec<_> =
            blob.nodes.iter().map(|copy| copy.node.clone() + if is_unknown(copy) { "?" } else { "" }).collect();
        let size = blob.size.map(words::size).unwrap_or_default();
        [words::digest(&blob.digest), size, blob.names.join(","), kinds.join(","), nodes.join(",")]
    };
    table(["DIGEST", "SIZE", "NAMES", "KEPT_FOR", "NODES"], blobs.iter().map(row))
}

fn info_text(blob: &StoredBlob) -> String {
    let blob = &fields(blob);
    let lines = |label: &str, values: Vec<String>, none: &str| {
        format!("{label:<10}{}\n", if values.is_empty() { none.to_owned() } else { values.join("\n          ") })
    };
    let unreferenced =
        if blob.nodes.iter().any(is_unknown) { "currently unknown" } else { "nothing: it will be removed soon" };
    let holders = blob.nodes.iter().map(|copy| format!("{} ({})", copy.node, copy.state));
    let fetching = blob.fetching.iter().map(|fetch| format!("{} (fetching, {} %)", fetch.node, fetch.percent));
    [
        lines("Digest", vec![blob.digest.clone()], ""),
        lines("Names", blob.names.clone(), "-"),
        lines("Size", blob.size.map(words::size).into_iter().collect(), "-"),
        lines("Kept for", blob.kept_for.iter().map(|one| one.text.clone()).collect(), unreferenced),
        lines("Nodes", holders.chain(fetching).collect(), "none"),
    ]
    .concat()
}

fn usage_text(stores: &[Store]) -> String {
    let row = |store: &Store| {
        let [size, partial, reclaimable, sent, received] =
            [store.size, store.partial, store.reclaimable, store.sent, store.received].map(words::size);
        let limit = store.limit.map(words::size).unwrap_or_default();
        [store.node.clone(), store.blobs.to_string(), size, limit, partial, reclaimable, sent, received]
    };
    let rows = stores.iter().filter(|store| store.error.is_none()).map(row);
    table(["NODE", "BLOBS", "SIZE", "LIMIT", "PARTIAL", "RECLAIMABLE", "SENT", "RECEIVED"], rows)
}

fn cleaned_text(cleaned: &Cleaned, dry_run: bool) -> String {
    let (gave, freed) = if dry_run { ("would discard", "would free") } else { ("discarded", "freed") };
    let released = cleaned.released.iter().map(|one| format!("{gave} {}\n", one.text));
    let nodes = cleaned.nodes.iter().filter(|store| store.freed > 0);
    let text: String = released
        .chain(nodes.map(|store| format!("{freed} {} on `{}`\n", words::size(store.freed), store.node)))
        .collect();
    if text.is_empty() { format!("{freed} nothing\n") } else { text }
}

fn text(images: &[wire::Image]) -> String {
    let row = |image: &wire::Image| {
        [
            image.object_name.clone(),
            words::size(image.size),
            words::seconds(&image.modified),
            image.tag.clone(),
            image.os.clone(),
            image.arch.clone(),
            words::digest(&image.digest),
            image.nodes.join(","),
            image.used_by.join(","),
        ]
    };
    table(
        ["OBJECT_NAME", "SIZE", "MODIFIED", "TAG", "OS", "ARCH", "DIGEST", "NODES", "USED_BY"],
        images.iter().map(row),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_shown_in_a_table() {
        let image = wire::Image {
            object_name: "web-v1-linux-amd64".into(),
            size: 10_000_000,
            modified: "2026-11-21T10:30:00.123Z".into(),
            tag: "v1".into(),
            os: "linux".into(),
            arch: "amd64".into(),
            digest: format!("blake3:{}", "ab".repeat(32)),
            nodes: vec!["n1".into(), "n2".into()],
            copies_wanted: 2,
            used_by: vec!["web".into()],
        };
        assert_eq!(
            text(&[image]),
            "\
OBJECT_NAME         SIZE     MODIFIED              TAG  OS     ARCH   DIGEST             NODES  USED_BY
web-v1-linux-amd64  9.5 MiB  2026-11-21T10:30:00Z  v1   linux  amd64  blake3:ababababab  n1,n2  web
"
        );
    }
}
