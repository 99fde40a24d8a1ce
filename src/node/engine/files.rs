//! Shared files: storing them, and which content instances get. Pure.
//!
//! A revision keeps the content that it was deployed with. With `onChange`, instances get the newest content instead.
//! With `restart`, the content is part of the launch hash, so new content is rolled out like a new revision. For
//! signals, see `refreshes`.

use std::collections::BTreeMap;
use std::path::Path;

use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, FileName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::Content as Document;
use narun_crdt::revision::Revision;
use narun_crdt::shared_file::{Content, Pinned, SharedFile};
use narun_spec::{Mount, ServiceSpec, Source};

use crate::ClusterState;
use crate::editor::Editor;
use crate::effect::Response;
use crate::input::NewFile;
use crate::mutation::Edit;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::Service;
use crate::services::draft::Draft;
use crate::view::FileView;

/// The maximum number of shared files in a cluster, equal to the limit on services.
const FILES_MAX: usize = 10_000;

/// The maximum length of a file's original name, in bytes: the longest path that Linux accepts.
const ORIGINAL_LEN_MAX: usize = 4_096;

/// The maximum number of services to which a file or a secret is restricted. Every node stores the list.
pub(crate) const USERS_MAX: usize = 1_000;

/// All shared files.
#[derive(Debug, Default)]
pub(crate) struct Files {
    of: BTreeMap<FileName, SharedFile>,
}

impl Files {
    /// Updates a file from its document. Unreadable ones, written by a later version, count as missing.
    pub(crate) fn update(&mut self, name: &FileName, document: Option<&Document>) {
        let body = document.filter(|document| document.deleted_at.is_none());
        let body = body.and_then(|document| document.revisions.get(&document.current?));
        match body.and_then(|body| minicbor::decode::<SharedFile>(body).ok()) {
            Some(file) => drop(self.of.insert(name.clone(), file)),
            None => drop(self.of.remove(name)),
        }
    }

    pub(crate) fn get(&self, name: &FileName) -> Option<&SharedFile> {
        self.of.get(name)
    }

    /// All files, by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&FileName, &SharedFile)> {
        self.of.iter()
    }

    pub(crate) fn views(&self) -> Vec<FileView> {
        let view = |(name, file): (&FileName, &SharedFile)| {
            let SharedFile { content, original, service, services, .. } = file.clone();
            FileView { name: name.clone(), content, original, service, services }
        };
        self.of.iter().map(view).collect()
    }

    /// The content for instances of a revision.
    pub(crate) fn given(&self, revision: &Revision, spec: &ServiceSpec) -> Vec<Pinned> {
        let newest = |file: &Pinned| {
            let now = self.get(&file.name).filter(|_| spec.on_change.is_followed());
            now.map_or_else(|| file.clone(), |now| Pinned { name: file.name.clone(), content: now.content.clone() })
        };
        revision.files.iter().map(newest).collect()
    }
}

/// Compares contents, except for the time when they were stored.
fn is_same(one: &Content, other: &Content) -> bool {
    let what = |content: &Content| (content.hash, content.is_folder, content.is_executable);
    what(one) == what(other)
}

pub(crate) fn same_files(one: &[Pinned], other: &[Pinned]) -> bool {
    let pairs = || one.iter().zip(other);
    one.len() == other.len()
        && pairs().all(|(one, other)| one.name == other.name && is_same(&one.content, &other.content))
}

/// Refuses mounts below a path that is a file.
fn check_places(spec: &ServiceSpec, pinned: &[Pinned]) -> Result<(), Refusal> {
    let is_folder = |mount: &Mount| match &mount.source {
        Source::File(name) => pinned.iter().any(|file| file.name == *name && file.content.is_folder),
        Source::Secret(_) => false,
    };
    for file in spec.mounts.iter().filter(|mount| !is_folder(mount)) {
        let is_in_it = |other: &&Mount| other.path != file.path && Path::new(&other.path).starts_with(&file.path);
        if let Some(other) = spec.mounts.iter().find(is_in_it) {
            let text = format!("`mounts`: `{}` cannot be placed in `{}`, which is a file", other.path, file.path);
            return Err(Refusal::invalid(text));
        }
    }
    Ok(())
}

impl Editor<'_> {
    pub(crate) fn put_file(&mut self, new: NewFile, out: &mut Out) -> Answer {
        self.cluster().check_file(&new, false)?;
        let name = new.name.clone();
        let content = self.cluster().content_of(&new);
        let there = self.cluster().files.get(&name);
        let NewFile { original, service, services, .. } = new;
        let services = services.or_else(|| Some(there?.services.clone())).unwrap_or_default();
        if there.is_some_and(|there| is_same(&there.content, &content) && there.services == services) {
            return Ok(Response::FileStored { changed: false });
        }
        let file = SharedFile { number: 0, content, original, author: self.cluster().me, service, services };
        self.write_file(&name, file, out);
        Ok(Response::FileStored { changed: true })
    }

    /// Adds a revision to a file's document.
    fn write_file(&mut self, name: &FileName, file: SharedFile, out: &mut Out) {
        self.edit_document(&DocKey::file(name), Edit::put(move |number| SharedFile { number, ..file }.encode()), out);
    }

    /// Restores the deleted files of a revision. Nothing keeps the last content of a deleted file, so a file gets the
    /// revision's if that has gone.
    pub(crate) fn restore_files(&mut self, pinned: &[Pinned], out: &mut Out) {
        for Pinned { name, content } in pinned {
            let Some(mut file) = self.cluster().deleted_file(name) else { continue };
            if !self.cluster().is_in_reach(&file.content.hash) {
                file.content = content.clone();
            }
            self.write_file(name, file, out);
        }
    }

    /// Returns a service's own files to the content of the revision that it is rolled back to, so that the next deploy
    /// does not bring the withdrawn content back. A file that others mount too is not changed.
    pub(crate) fn put_files_back(&mut self, service: &ServiceName, earlier: &[Pinned], out: &mut Out) {
        for Pinned { name, content } in earlier {
            let is_own = |file: &&SharedFile| {
                file.service.as_ref() == Some(service)
                    && self.cluster().users_of(name).all(|user| user.name == *service)
                    && self.cluster().outlines().all(|(_, outline)| !outline.files.contains(name))
            };
            if let Some(file) =
                self.cluster().files.get(name).filter(|file| !is_same(&file.content, content)).filter(is_own)
            {
                let file = SharedFile { content: content.clone(), author: self.cluster().me, ..file.clone() };
                self.write_file(name, file, out);
            }
        }
    }

    pub(crate) fn delete_file(&mut self, name: &FileName, force: bool, out: &mut Out) -> Answer {
        let users: Vec<String> = self.cluster().file_users(name).iter().map(ToString::to_string).collect();
        if self.cluster().files.get(name).is_some() && !users.is_empty() && !force {
            let text = format!("`{name}` is mounted by {}", users.join(", "));
            let hint =
                "deploy them without it first, or use `--force`: services then keep its content, and workflows fail";
            return Err(Refusal::conflict(text).hint(hint));
        }
        // Pin the newest content for services that follow the file. Otherwise they would revert to the content they
        // were deployed with.
        let follows = |service: &&Service| service.current.spec.on_change.is_followed();
        let followers: Vec<Service> = self.cluster().users_of(name).filter(follows).cloned().collect();
        for service in followers {
            let draft = Draft { files: service.current.files.clone(), ..Draft::like(&service, "files delete") };
            self.revise(&service.current.spec, draft, out);
        }
        Ok(Response::Deleted { existed: self.edit_document(&DocKey::file(name), Edit::Delete, out) })
    }

    /// Deletes a service's files that no service mounts. Retained revisions still have their content.
    pub(crate) fn forget_unused_files(&mut self, service: &ServiceName, out: &mut Out) {
        let is_unused = |(name, file): &(&FileName, &SharedFile)| {
            file.service.as_ref() == Some(service) && self.cluster().file_users(name).is_empty()
        };
        let unused: Vec<FileName> =
            self.cluster().files.iter().filter(is_unused).map(|(name, _)| name.clone()).collect();
        for name in unused {
            self.edit_document(&DocKey::file(&name), Edit::Delete, out);
        }
    }
}

impl ClusterState {
    /// The last revision of a file that was deleted.
    fn deleted_file(&self, name: &FileName) -> Option<SharedFile> {
        let document = Some(self.catalog.get(&DocKey::file(name))?.content()).filter(|it| it.deleted_at.is_some())?;
        minicbor::decode(document.revisions.get(&document.current?)?).ok()
    }

    /// Whether this node or another one that is up has a blob.
    fn is_in_reach(&self, blob: &BlobHash) -> bool {
        self.copies.holds(blob) || self.reports.holders(blob).any(|node| *node != self.me && self.is_up(node))
    }

    /// Checks whether a file can be stored. A dry run comes before the upload.
    pub(crate) fn check_file(&self, new: &NewFile, dry_run: bool) -> Result<(), Refusal> {
        let invalid = |text: String| Err(Refusal::invalid(text));
        if self.files.get(&new.name).is_none() && self.files.of.len() >= FILES_MAX {
            return Err(Refusal::limit(format!("too many shared files: the limit is {FILES_MAX}")));
        }
        if new.services.as_ref().is_some_and(|services| !services.is_empty()) {
            // Earlier versions would let every service mount the file.
            self.all_know("shared files restricted to some services", Feature::RestrictedFiles)?;
        }
        if new.has_links {
            self.all_know("symbolic links in shared directories", Feature::FolderLinks)?;
        }
        if !dry_run && !self.copies.holds(&new.hash) {
            let text = format!("the content of `{}` is not in this node's store", new.name);
            return Err(Refusal::not_found(text).hint("upload it first, for example with `narun files add`"));
        }
        match self.copies.size_of(&new.hash).filter(|size| *size != new.size) {
            Some(size) => invalid(format!("the content of `{}` has {size} bytes, expected {}", new.name, new.size)),
            None if new.original.len() > ORIGINAL_LEN_MAX => {
                invalid(format!("the original name of `{}` is longer than {ORIGINAL_LEN_MAX} bytes", new.name))
            }
            None if new.services.as_ref().is_some_and(|services| services.len() > USERS_MAX) => {
                invalid(format!("`{}` can be restricted to at most {USERS_MAX} services", new.name))
            }
            None => Ok(()),
        }
    }

    fn content_of(&self, new: &NewFile) -> Content {
        let NewFile { hash, size, is_folder, is_executable, .. } = *new;
        Content { hash, size, is_folder, is_executable, at: self.now.wall }
    }

    /// The files that a specification mounts, with their content from `new` or else their current content.
    pub(crate) fn pinned(&self, spec: &ServiceSpec, new: &[NewFile]) -> Result<Vec<Pinned>, Refusal> {
        if spec.files().next().is_some() || !new.is_empty() {
            self.all_know("shared files", Feature::SharedFiles)?;
        }
        let pin = |name: &FileName| {
            let new = new.iter().find(|new| new.name == *name).map(|new| self.content_of(new));
            let there = self.files.get(name).map(|file| file.content.clone());
            let content = match (new, there) {
                // Keep the time of unchanged content.
                (Some(new), Some(there)) if is_same(&new, &there) => there,
                (Some(new), _) => new,
                (None, Some(there)) => there,
                (None, None) => {
                    let text = format!("there is no shared file `{name}`");
                    return Err(Refusal::invalid(text).hint(format!("add it with `narun files add '{name}' PATH`")));
                }
            };
            Ok(Pinned { name: name.clone(), content })
        };
        for name in spec.files() {
            let services = self.files.get(name).map(|file| &file.services).filter(|services| !services.is_empty());
            if services.is_some_and(|services| !services.contains(&spec.name)) {
                // The names may be outside the caller's scope.
                let text = format!("the shared file `{name}` is restricted to other services than `{}`", spec.name);
                return Err(Refusal::not_allowed(text)
                    .hint("`narun files list -o json` shows them, and `narun files add --for` changes them"));
            }
        }
        let pinned = spec.files().map(pin).collect::<Result<Vec<_>, _>>()?;
        check_places(spec, &pinned)?;
        Ok(pinned)
    }

    /// Services whose current revision mounts a file.
    pub(crate) fn users_of(&self, name: &FileName) -> impl Iterator<Item = &Service> {
        self.services.iter().filter(move |service| service.current.spec.files().any(|file| file == name))
    }

    /// Whether a blob belongs to the current revision of a service, or to one that a local instance still has.
    pub(crate) fn is_needed_by(&self, service: &Service, blob: &BlobHash) -> bool {
        self.revisions_here(service).chain([&service.current]).any(|rev| rev.blobs().any(|hash| hash == *blob))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use narun_blobs_core::event::BlobEvent;
    use narun_core::ids::RunId;
    use narun_core::plan::ProcessEvent;
    use narun_core::refusal::RefusalCode;

    use super::*;
    use crate::effect::Effect;
    use crate::input::{Input, Request};
    use crate::tests::{Node, exchange, hear_version, two_nodes};

    fn name(text: &str) -> FileName {
        FileName::new(text).unwrap()
    }

    pub(crate) fn add(node: &mut Node, file: &str, content: u8) -> Answer {
        add_with(node, file, content, |new| new)
    }

    fn add_with(node: &mut Node, file: &str, content: u8, change: impl FnOnce(NewFile) -> NewFile) -> Answer {
        let hash = BlobHash([content; 32]);
        node.input(Input::Blob(BlobEvent::Stored(hash, 10)));
        let new = NewFile {
            name: name(file),
            hash,
            size: 10,
            is_folder: false,
            is_executable: false,
            has_links: false,
            original: file.into(),
            service: None,
            services: None,
        };
        node.request(Request::PutFile(Box::new(change(new))))
    }

    /// Stores a file restricted to one service. `None` keeps the previous restriction.
    fn put(node: &mut Node, service: Option<&str>) -> Answer {
        let hash = BlobHash([1; 32]);
        node.input(Input::Blob(BlobEvent::Stored(hash, 10)));
        let new = NewFile {
            name: name("conf"),
            hash,
            size: 10,
            is_folder: false,
            is_executable: false,
            has_links: false,
            original: "conf".into(),
            service: None,
            services: service.map(|name| [ServiceName::new(name).unwrap()].into()),
        };
        node.request(Request::PutFile(Box::new(new)))
    }

    #[test]
    fn a_file_of_one_service_is_refused_to_others() {
        let mut node = Node::founder();
        assert_eq!(put(&mut node, Some("api")), Ok(Response::FileStored { changed: true }));
        assert_eq!(put(&mut node, None), Ok(Response::FileStored { changed: false }), "what is not said again stays");
        let refusal = node.deploy(MOUNTED).unwrap_err();
        assert!(refusal.message.contains("is restricted to other services than `web`"), "{refusal}");
        put(&mut node, Some("web")).unwrap();
        node.deploy(MOUNTED).unwrap();
    }

    #[test]
    fn a_limit_that_an_older_member_would_not_keep_is_refused() {
        let (mut a, b) = two_nodes();
        hear_version(&mut a, &b, "0.6.0");
        put(&mut a, None).unwrap();
        let refusal = put(&mut a, Some("web")).unwrap_err();
        assert!(refusal.message.contains("earlier version of narun runs on `n2`"), "{refusal}");
    }

    fn delete(node: &mut Node, file: &str, force: bool) -> Answer {
        node.request(Request::DeleteFile { name: name(file), force })
    }

    const MOUNTED: &str = "{name: web, tag: v1, mounts: [{path: app.conf, source: {objectStore: conf}}]}";
    const FOLLOWING: &str =
        "{name: web, tag: v1, mounts: [{path: app.conf, source: {objectStore: conf}}], onChange: restart}";

    /// The content that each started instance is given.
    fn given(node: &mut Node) -> Vec<String> {
        let launched = node.obey();
        let names =
            launched.iter().flat_map(|plan| &plan.files).map(|file| file.content.file_name().unwrap().to_owned());
        names.map(|name| name.into_string().unwrap()[..2].to_owned()).collect()
    }

    #[test]
    fn a_revision_keeps_the_content_that_it_was_deployed_with() {
        let mut node = Node::founder();
        let refusal = node.deploy(MOUNTED).unwrap_err();
        assert!(refusal.message.contains("no shared file `conf`"), "{refusal}");
        assert_eq!(add(&mut node, "conf", 1), Ok(Response::FileStored { changed: true }));
        assert_eq!(add(&mut node, "conf", 1), Ok(Response::FileStored { changed: false }));
        node.deploy(MOUNTED).unwrap();
        assert_eq!(given(&mut node), ["01"]);
        add(&mut node, "conf", 2).unwrap();
        assert!(given(&mut node).is_empty());
        let web = ServiceName::new("web").unwrap();
        node.request(Request::Restart { service: web }).unwrap();
        assert_eq!(given(&mut node), ["01"], "a restart is no deploy");
        let Ok(Response::Revised { changed: true, .. }) = node.deploy(MOUNTED) else { panic!("it has other content") };
        assert_eq!(given(&mut node), ["02"]);
        let Ok(Response::Revised { changed: false, .. }) = node.deploy(MOUNTED) else { panic!("it has the same") };
    }

    #[test]
    fn a_change_after_a_rollback_keeps_the_files_that_belong_to_the_service_alone() {
        let web = || ServiceName::new("web").unwrap();
        for (owner, is_shared, expected) in [(Some(web()), false, "01"), (Some(web()), true, "02"), (None, false, "02")]
        {
            let mut node = Node::founder();
            for content in [1, 2] {
                add_with(&mut node, "conf", content, |new| NewFile { service: owner.clone(), ..new }).unwrap();
                node.deploy(MOUNTED).unwrap();
                given(&mut node);
                node.wait(std::time::Duration::from_secs(2));
            }
            if is_shared {
                node.deploy(&MOUNTED.replace("web", "worker")).unwrap();
                given(&mut node);
            }
            node.request(Request::RollBack { service: web(), revision: None }).unwrap();
            assert_eq!(given(&mut node), ["01"]);
            node.wait(std::time::Duration::from_secs(2));
            node.deploy(&MOUNTED.replace("tag: v1", "tag: v1, args: [debug]")).unwrap();
            assert_eq!(given(&mut node), [expected], "{owner:?} {is_shared}");
        }
    }

    #[test]
    fn links_are_refused_while_a_member_cannot_unpack_them() {
        let (mut a, b) = two_nodes();
        hear_version(&mut a, &b, "0.12.1");
        let refusal = add_with(&mut a, "app", 1, |new| NewFile { has_links: true, ..new }).unwrap_err();
        assert!(refusal.message.contains("symbolic links") && refusal.message.contains("`n2`"), "{refusal}");
    }

    #[test]
    fn a_service_that_follows_a_file_is_restarted_with_its_new_content() {
        let mut node = Node::founder();
        add(&mut node, "conf", 1).unwrap();
        node.deploy(FOLLOWING).unwrap();
        assert_eq!(given(&mut node), ["01"]);
        node.wait(std::time::Duration::from_secs(2));
        add(&mut node, "conf", 2).unwrap();
        assert_eq!(given(&mut node), ["02"]);
        assert!(given(&mut node).is_empty());
        let Ok(Response::Revised { changed, .. }) = node.deploy(FOLLOWING) else { panic!("it is good") };
        assert!(!changed && given(&mut node).is_empty());
    }

    #[test]
    fn who_follows_a_file_keeps_its_last_content_when_it_is_deleted() {
        let mut node = Node::founder();
        add(&mut node, "conf", 1).unwrap();
        node.deploy(FOLLOWING).unwrap();
        given(&mut node);
        node.wait(std::time::Duration::from_secs(2));
        add(&mut node, "conf", 2).unwrap();
        assert_eq!(given(&mut node), ["02"]);
        node.wait(std::time::Duration::from_secs(2));
        delete(&mut node, "conf", true).unwrap();
        node.wait(std::time::Duration::from_secs(2));
        assert!(given(&mut node).is_empty(), "nothing is restarted");
        node.request(Request::Restart { service: ServiceName::new("web").unwrap() }).unwrap();
        assert_eq!(given(&mut node), ["02"]);
    }

    #[test]
    fn a_restored_file_has_the_content_of_the_revision_if_its_last_one_has_gone() {
        for (is_swept, expected) in [(false, 2), (true, 1)] {
            let (mut node, web) = (Node::founder(), ServiceName::new("web").unwrap());
            add(&mut node, "conf", 1).unwrap();
            node.deploy(FOLLOWING).unwrap();
            add(&mut node, "conf", 2).unwrap();
            node.request(Request::Delete { service: web.clone(), keep_data: false }).unwrap();
            delete(&mut node, "conf", false).unwrap();
            if is_swept {
                node.input(Input::Blob(BlobEvent::Lost(BlobHash([2; 32]))));
            }
            node.request(Request::Restore { service: web, revision: None }).unwrap();
            assert_eq!(node.engine.view().files[0].content.hash, BlobHash([expected; 32]));
            assert_eq!(given(&mut node), [format!("0{expected}")]);
        }
    }

    #[test]
    fn running_instances_are_given_new_content_one_after_the_other() {
        let mut node = Node::founder();
        add(&mut node, "conf", 1).unwrap();
        node.deploy(&FOLLOWING.replace("restart}", "'signal:HUP', replicas: 3}")).unwrap();
        let launched = node.obey().into_iter();
        let mut runs: Vec<(u32, RunId)> = launched.map(|plan| (plan.instance.index, plan.run)).collect();
        runs.sort();
        add(&mut node, "conf", 2).unwrap();
        let refreshed = |node: &mut Node| {
            node.take(|effect| match effect {
                Effect::Check(plan) => plan.refresh().map(|refresh| (plan.run, refresh.run, refresh.signal)),
                _ => None,
            })
        };
        node.obey_keeping(|effect| matches!(effect, Effect::Check(_)));
        assert!(refreshed(&mut node).is_empty(), "they are not ready yet");
        node.wait(std::time::Duration::from_secs(2));
        let answer = |node: &mut Node, run, error: Option<&str>| {
            let error = error.map(str::to_owned);
            node.input(Input::Process(ProcessEvent::Checked { run, error }));
        };
        let [(first, run, 1)] = refreshed(&mut node)[..] else { panic!("one at a time") };
        assert_eq!(run, runs[0].1);
        answer(&mut node, first, Some("no space left on device"));
        assert!(refreshed(&mut node).is_empty());
        let error = node.engine.view().instances[0].error.clone();
        assert_eq!(error.as_deref(), Some("cannot give it new files: no space left on device"));
        node.wait(std::time::Duration::from_secs(10));
        for (_, wanted) in runs {
            let [(name, run, 1)] = refreshed(&mut node)[..] else { panic!("one at a time") };
            assert_eq!(run, wanted);
            answer(&mut node, name, None);
        }
        assert!(refreshed(&mut node).is_empty() && node.engine.view().instances[0].error.is_none());
    }

    #[test]
    fn nothing_is_placed_in_a_file() {
        let mut node = Node::founder();
        add(&mut node, "conf", 1).unwrap();
        let source = "source: {objectStore: conf}";
        let mounts = format!("{{name: web, tag: v1, mounts: [{{path: a, {source}}}, {{path: a/b, {source}}}]}}");
        let refusal = node.deploy(&mounts).unwrap_err();
        assert!(refusal.message.contains("`a/b` cannot be placed in `a`"), "{refusal}");
    }

    #[test]
    fn what_is_in_use_is_not_deleted_by_accident() {
        let mut node = Node::founder();
        add(&mut node, "conf", 1).unwrap();
        node.deploy(MOUNTED).unwrap();
        given(&mut node);
        let refusal = delete(&mut node, "conf", false).unwrap_err();
        assert_eq!((refusal.code, refusal.message.contains("`web`")), (RefusalCode::Conflict, true));
        assert_eq!(delete(&mut node, "conf", true), Ok(Response::Deleted { existed: true }));
        assert_eq!(delete(&mut node, "conf", false), Ok(Response::Deleted { existed: false }));
        node.engine
            .cluster
            .demand
            .change_jobs(narun_ledger_core::job::BlobChanges { is_whole: true, ..Default::default() });
        // The blob stays as long as a retained revision needs it.
        node.wait(std::time::Duration::from_secs(3600));
        assert!(node.take(|effect| matches!(effect, Effect::Sweep(..)).then_some(())).is_empty());
        node.request(Request::Restart { service: ServiceName::new("web").unwrap() }).unwrap();
        assert_eq!(given(&mut node), ["01"]);
    }

    #[test]
    fn a_file_is_kept_on_other_nodes_and_given_there() {
        let (mut a, mut b) = two_nodes();
        add(&mut a, "conf", 1).unwrap();
        exchange(&mut a, &mut b);
        let fetched = b.take(|effect| match effect {
            Effect::Fetch { hash, .. } => Some(hash.0[0]),
            _ => None,
        });
        assert_eq!(fetched, [1]);
        assert_eq!(b.engine.view().files.len(), 1);
    }

    #[test]
    fn instances_converge_on_the_winner_of_two_contents() {
        let (mut a, mut b) = two_nodes();
        add(&mut a, "conf", 1).unwrap();
        a.deploy(&FOLLOWING.replace("tag: v1", "tag: v1, nodes: [{name: n1}]")).unwrap();
        crate::tests::exchange(&mut a, &mut b);
        add(&mut a, "conf", 2).unwrap();
        assert_eq!(given(&mut a).last().unwrap(), "02");
        add(&mut b, "conf", 3).unwrap();
        crate::tests::exchange(&mut a, &mut b);
        assert_eq!(a.engine.view().files[0].content.hash, BlobHash([3; 32]));
        a.input(Input::Blob(BlobEvent::Stored(BlobHash([3; 32]), 10)));
        assert_eq!(given(&mut a), ["03"]);
    }
}
