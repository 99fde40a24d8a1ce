//! The settings and targets of a backup, in `narun backup --target` and `narun restore --target`. Wiring.

use std::io::IsTerminal;
use std::path::Path;

use narun_client::Client;
use narun_client::wire::Hidden;
use narun_client::wire::targets::{ConfigurationItem, ConfigurationRestore, RestoreStage};
use narun_crdt::configuration::{FINISHED, LIMITED_SECRET};
use narun_describe::backups::NO_CONFIGURATION;

use super::export::passphrase_for;
use super::import::Change;
use crate::console::failure::Failure;
use crate::console::output::note;

/// The configuration of one backup.
pub(super) struct Configuration<'a> {
    client: &'a Client,
    target: &'a str,
    id: &'a str,
    request: ConfigurationRestore,
    items: Vec<ConfigurationItem>,
}

impl<'a> Configuration<'a> {
    /// Lists the items. `nodes` has the values of `--node`.
    pub(super) async fn list(
        client: &'a Client,
        target: &'a str,
        id: &'a str,
        nodes: &[String],
    ) -> Result<Self, Failure> {
        let renamed = nodes.iter().filter_map(|pair| pair.split_once('=')).filter(|(_, new)| *new != "any");
        let nodes = renamed.map(|(old, new)| (old.to_owned(), new.to_owned())).collect();
        let request = ConfigurationRestore { stage: None, nodes, passphrase: None };
        let items = match client.restore_configuration(target, id, &request).await {
            Err(error) if error.is_not_found() => {
                let [kind, name, advice] = NO_CONFIGURATION.map(str::to_owned);
                let stage = RestoreStage::AfterStart;
                vec![ConfigurationItem { stage, kind, name, unchanged: false, omitted: Some(advice), error: None }]
            }
            items => items?,
        };
        Ok(Self { client, target, id, request, items })
    }

    /// A warning for each item that is not restored.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let warning = |ConfigurationItem { kind, name, omitted, .. }: &ConfigurationItem| {
            Some(format!("warning: the backup lacks the {kind} `{name}`: {}", omitted.as_ref()?))
        };
        self.items.iter().filter_map(warning)
    }

    /// Reads the passphrase from a file or the terminal, if a secret needs it.
    pub(super) fn read_passphrase(&mut self, file: Option<&Path>) -> Result<(), Failure> {
        let needs_it =
            |item: &&ConfigurationItem| item.kind == LIMITED_SECRET && item.omitted.is_none() && !item.unchanged;
        let Some(secret) = self.items.iter().find(needs_it) else { return Ok(()) };
        if file.is_some() || std::io::stdin().is_terminal() {
            let passphrase = passphrase_for("the backups", file, false)?;
            self.request.passphrase = Some(Hidden::new(passphrase.as_str().to_owned()));
        } else {
            note(format!("warning: without --passphrase-file, secrets such as `{}` are not restored", secret.name));
        }
        Ok(())
    }

    /// Leaves the items of a stage out.
    pub(super) fn omit(&mut self, stage: RestoreStage, why: &str) {
        for item in self.items.iter_mut().filter(|item| item.stage == stage && !item.unchanged) {
            item.omitted.get_or_insert_with(|| why.to_owned());
        }
    }

    /// Restores the items of a stage.
    pub(super) async fn restore(&mut self, stage: RestoreStage) -> Result<(), Failure> {
        if self.items.iter().any(|item| item.stage == stage && item.omitted.is_none() && !item.unchanged) {
            self.request.stage = Some(stage);
            let restored = self.client.restore_configuration(self.target, self.id, &self.request).await?;
            self.items.retain(|item| item.stage != stage);
            self.request.passphrase = None;
            self.items.extend(restored);
        }
        Ok(())
    }

    /// Whether a service has run to its end in the old cluster.
    pub(super) fn has_finished(&self, service: &str) -> bool {
        self.items.iter().any(|item| item.kind == FINISHED && item.name == service)
    }

    /// Whether a setting has failed. It may be the one that forbids programs to run as root.
    pub(super) fn lacks_a_setting(&self) -> bool {
        self.items.iter().any(|item| item.kind == "setting" && item.error.is_some())
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = Change> {
        self.items.iter().cloned().map(|ConfigurationItem { kind, name, unchanged, omitted, error, stage: _ }| {
            let change = match (&omitted, unchanged) {
                (Some(_), _) => "omitted",
                (None, true) => "unchanged",
                (None, false) => "new",
            };
            let note = omitted.or_else(|| match kind.as_str() {
                FINISHED => Some("it stays stopped, so that it does not run again".to_owned()),
                LIMITED_SECRET if !unchanged => Some("only the passphrase decrypts it".to_owned()),
                _ => None,
            });
            Change { kind, name, change, note, error }
        })
    }
}
