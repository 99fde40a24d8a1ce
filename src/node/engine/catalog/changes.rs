//! Applies a change of a document to the tables that are derived from it, and marks what depends on them. Pure.

use narun_core::ids::{FileName, NodeKey, SecretName, ServiceName, WorkflowName};
use narun_crdt::access::{Token, TokenRule};
use narun_crdt::catalog::DocKey;
use narun_crdt::doc_kind::{DocKind, SecretKind};
use narun_crdt::secret::sealed_name;

use crate::blobs::demand::Use;
use crate::effect::Table;
use crate::out::Out;
use crate::services::{Service, programs};
use crate::workflows::documents;
use crate::{ClusterState, Engine};

impl Engine {
    /// Stores a changed document and applies its content.
    pub(crate) fn document_changed(&mut self, key: &DocKey, out: &mut Out) {
        self.store_document(key, out);
        if key.kind().is_statement() {
            self.statements_changed(key, out);
        } else {
            let dirty = std::mem::take(&mut self.dirty.services);
            self.read_document(key);
            let affected = std::mem::replace(&mut self.dirty.services, dirty);
            self.components.unsynced.note_unsynced(&self.cluster, key, &affected, out);
            self.dirty.services.extend(affected);
        }
    }

    /// Replaces a purged document with its purge record.
    pub(crate) fn document_forgotten(&mut self, key: &DocKey, row: Vec<u8>, out: &mut Out) {
        out.remove(Table::Catalog, key.as_bytes());
        out.put(Table::Forgotten, key.as_bytes(), row);
        self.read_document(key);
    }

    pub(crate) fn store_document(&mut self, key: &DocKey, out: &mut Out) {
        let row = self.cluster.catalog.row(key).expect("a document that changed is there");
        out.put(Table::Catalog, key.as_bytes(), row);
    }

    /// Reads a document again.
    pub(crate) fn read_document(&mut self, key: &DocKey) {
        let (cluster, components, dirty) = (&mut self.cluster, &mut self.components, &mut self.dirty);
        let content = cluster.catalog.get(key).map(|entry| entry.content());
        match key.kind() {
            DocKind::File(name) => self.file_changed(&name),
            DocKind::Secret(name) => self.secret_changed(&name),
            DocKind::Service(name) => self.service_changed(&name),
            DocKind::App(name) => {
                cluster.apps.update(&name, content, dirty);
                cluster.live_parts(&name).iter().for_each(|part| cluster.update_traffic(part));
                (dirty.traffic, dirty.nodes) = (true, true);
            }
            DocKind::Maintenance(name) => {
                cluster.traffic.update_maintenance(name, content);
                (dirty.traffic, dirty.nodes) = (true, true);
            }
            DocKind::ApiRoute => {
                cluster.traffic.update_api_route(content);
                (dirty.traffic, dirty.nodes) = (true, true);
            }
            DocKind::Node(node) => self.node_settings_changed(node),
            DocKind::Image => self.keep_blobs(key, self.cluster.named_image_uses(key)),
            kind @ (DocKind::Certificate(_) | DocKind::Renewal(_) | DocKind::AcmeSettings) => {
                cluster.certificates.update(&kind, content);
                components.certificates.mark_dirty();
            }
            DocKind::Snapshot => {
                cluster.snapshots.update(key, content);
                components.snapshots.holders_changed(dirty);
            }
            DocKind::SnapshotOrders(node) if node == cluster.me => components.snapshots.orders_changed(),
            DocKind::Backups => self.backup_targets_changed(),
            DocKind::Transfer(instance) => {
                cluster.transfers.update(&instance, content);
                dirty.services.insert(instance.service.clone());
                dirty.rows.insert(instance.service.clone());
                components.transfers.activate(instance);
                components.notifications.mark_dirty();
                components.snapshots.mark_dirty();
            }
            DocKind::Setting(name) => {
                if cluster.settings.update(name, content, &cluster.me) {
                    self.settings_changed();
                }
            }
            DocKind::State(name) => {
                let uses = cluster.states.update(&name, content);
                self.keep_blobs(key, uses);
            }
            DocKind::TokenRule(name) => {
                match content.and_then(TokenRule::of) {
                    Some(rule) => cluster.token_rules.insert(name, rule),
                    None => cluster.token_rules.remove(&name),
                };
                dirty.tickets = true;
            }
            DocKind::Token(id) => {
                match content.and_then(Token::of) {
                    Some(token) => cluster.tokens.insert(id.to_owned(), token),
                    None => cluster.tokens.remove(id),
                };
                dirty.tickets = true;
            }
            DocKind::Workflow(name) => self.workflow_changed(&name),
            DocKind::Upgrade => {
                cluster.upgrades.update(&cluster.catalog);
                components.upgrades.mark_dirty();
                self.keep_blobs(key, self.cluster.upgrade_uses());
            }
            DocKind::NodeOrder => components.upgrades.mark_dirty(),
            // The trust module verifies statements before it reads them.
            DocKind::Admission(_) | DocKind::Removal(_) => {}
            DocKind::SnapshotOrders(_) | DocKind::Unknown => {}
        }
    }

    pub(crate) fn service_changed(&mut self, name: &ServiceName) {
        let dependents = self.cluster.volume_dependents(name);
        let stopped = self.cluster.stopped_owners(name);
        self.cluster.volumes.look_after_stop(stopped);
        let entry = self.cluster.catalog.get(&DocKey::service(name));
        self.cluster.services.update(
            name,
            entry.map(|entry| entry.content()),
            &self.cluster.files,
            &self.cluster.secrets,
        );
        let (service, document) = (self.cluster.services.get(name), entry.map(|entry| entry.content()));
        let renamed = self.cluster.renames.update(name, service, document);
        if !renamed.is_empty() {
            self.components.snapshots.holders_changed(&mut self.dirty);
            self.dirty.files = true;
        }
        self.dirty.services.extend(dependents.into_iter().chain(renamed));
        self.cluster.names.service_changed(name, self.cluster.services.get(name));
        let owner = self.cluster.app_of(name);
        self.cluster.apps.set_owner(name, owner, &mut self.dirty);
        self.cluster.update_traffic(name);
        self.cluster.runs.set_spec(self.cluster.now.wall, name, self.cluster.services.get(name));
        let current = self.cluster.services.get(name).map(|service| &service.current);
        self.cluster.programs.set(name, current.and_then(|rev| programs::of_host(&rev.spec, &rev.revision.images)));
        self.dirty.services.insert(name.clone());
        self.dirty.copies = true;
        self.dirty.rows.insert(name.clone());
    }

    /// Handles a change of a file's document.
    pub(crate) fn file_changed(&mut self, name: &FileName) {
        let entry = self.cluster.catalog.get(&DocKey::file(name));
        self.cluster.files.update(name, entry.map(|entry| entry.content()));
        let follows = |service: &&Service| service.current.spec.on_change.is_followed();
        let users: Vec<ServiceName> =
            self.cluster.users_of(name).filter(follows).map(|service| service.name.clone()).collect();
        for user in users {
            self.service_changed(&user);
        }
        self.dirty.copies = true;
        self.dirty.files = true;
    }

    /// Handles a change of a workflow's document.
    pub(crate) fn workflow_changed(&mut self, name: &WorkflowName) {
        let before = self.cluster.workflows.remove(name);
        let entry = self.cluster.catalog.get(&DocKey::workflow(name));
        let workflow = entry.and_then(|entry| documents::read(name, entry.content(), before));
        let images = workflow.iter().flat_map(|workflow| &workflow.file.images);
        let uses = images.flat_map(|image| Use::of_image(image, self.cluster.me, false)).collect();
        self.keep_blobs(&DocKey::workflow(name), uses);
        self.cluster.runs.set_workflow(
            name,
            workflow.as_ref().and_then(|workflow| documents::plan_of(workflow, self.cluster.now.wall)),
        );
        let signing = workflow.as_ref().and_then(|it| it.outline.as_ref()?.triggers.webhook.as_ref()?.secret.clone());
        self.dirty.secret_readers.extend(signing);
        self.cluster.workflows.extend(workflow.map(|workflow| (name.clone(), workflow)));
        self.settle_workflow_lease(name);
        self.dirty.files = true;
    }

    /// Applies a change of a node's document.
    pub(crate) fn node_settings_changed(&mut self, node: NodeKey) {
        let entry = self.cluster.catalog.get(&DocKey::node(&node));
        let was_drained = self.cluster.node_settings.drained(&node).is_some();
        self.cluster.node_settings.update(node, entry.map(|entry| entry.content()));
        if was_drained && self.cluster.node_settings.drained(&node).is_none() {
            self.components.handover.cancel(&node);
        }
        self.dirty.cluster = true;
    }

    /// Lays the settings over the configuration and the members.
    pub(crate) fn apply_settings(&mut self) {
        let ClusterState { settings, config, nodes, now, .. } = &mut self.cluster;
        settings.apply(config, nodes, now.mono);
        if config.store_max.is_none() {
            self.overfull = None;
        }
    }

    /// Replaces the references of a document to blobs.
    pub(crate) fn keep_blobs(&mut self, key: &DocKey, uses: Vec<Use>) {
        let changed = self.cluster.demand.set_document(key, uses);
        if !changed.is_empty() {
            self.dirty.mark_blobs(changed);
        }
    }

    fn secret_changed(&mut self, name: &SecretName) {
        let entry = self.cluster.catalog.get(&DocKey::secret(name));
        if self.cluster.secrets.update(name, entry.map(|entry| entry.content())) {
            // These services may be waiting for the secret, or restart when it changes.
            let users: Vec<ServiceName> =
                self.cluster.users_of_secret(&sealed_name(name)).map(|service| service.name.clone()).collect();
            for user in users {
                self.service_changed(&user);
            }
        }
        self.dirty.secret_readers.insert(name.clone());
        match SecretKind::of(name) {
            SecretKind::User => _ = self.dirty.secret_rows.insert(name.clone()),
            SecretKind::NotificationTarget(_) => {
                self.components.notifications.read_targets(&self.cluster);
                self.settle_leases(&crate::notifications::sender_lease());
            }
            SecretKind::BackupTarget(_) => self.backup_targets_changed(),
            SecretKind::Setting(_) => {
                let (readability, cluster) = (self.cluster.readability(name), &mut self.cluster);
                if cluster.settings.update_secret(name, cluster.secrets.all().get(name), readability, &cluster.me) {
                    self.settings_changed();
                }
            }
            SecretKind::CertificateKey
            | SecretKind::SnapshotKey
            | SecretKind::StateKey
            | SecretKind::Staged
            | SecretKind::Unknown => {}
        }
        if self.cluster.certificates.readers_of(name).is_some() {
            self.components.certificates.mark_dirty();
        }
    }

    fn backup_targets_changed(&mut self) {
        if self.cluster.targets.update(&self.cluster.secrets, &self.cluster.catalog) {
            (self.dirty.problems, self.dirty.secrets) = (true, true);
            self.components.cluster_backups.mark_dirty();
            self.components.snapshots.mark_dirty();
            self.components.checkup.hurry(self.cluster.now.mono);
        }
    }

    fn settings_changed(&mut self) {
        self.apply_settings();
        self.dirty.cluster = true;
    }
}
