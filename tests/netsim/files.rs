//! A host's fake file system. Every program is installed, and deleted services leave no data.

use std::collections::BTreeSet;

use narun_core::ids::{InstanceId, RunId, ServiceName, VolumeId};
use narun_core::inspection::Inspection;
use narun_crdt::secret::{Reader, Sealing};
use narun_engine::effect::VolumeChange;
use narun_engine::input::{Data, FilesEvent, Input, SecretEvent};
use narun_node::shells::Files;

use crate::outbox::Outbox;
use crate::processes::Keeper;

/// A stand-in for a sealed value: the keys of its readers, and then the value.
pub(crate) fn sealed<'a>(keys: impl Iterator<Item = &'a String>, value: &str) -> Vec<u8> {
    keys.flat_map(|key| [key.as_str(), ","]).chain(["|", value]).collect::<String>().into_bytes()
}

pub(crate) fn sealed_for(readers: &[(Reader, String)], value: &str) -> Vec<u8> {
    sealed(readers.iter().map(|(_, key)| key), value)
}

pub(crate) fn value_of(sealed: &[u8]) -> String {
    String::from_utf8_lossy(sealed).split_once('|').map(|(_, value)| value.to_owned()).unwrap_or_default()
}

/// Whether a host can decrypt a sealed value.
pub(crate) fn is_sealed_for(sealed: &[u8], host: &str) -> bool {
    String::from_utf8_lossy(sealed).contains(&format!("age1{host},"))
}

/// A node process's handle to its host's files.
pub(crate) struct SimFiles {
    pub(crate) outbox: Outbox,
    /// The keeper that created the volumes.
    pub(crate) keeper: Keeper,
}

impl Files for SimFiles {
    fn seal(&mut self, sealing: Sealing) {
        let Sealing { name, id, new_version: version, readers, sealed, .. } = sealing;
        if !is_sealed_for(&sealed, self.keeper.host()) {
            return self.outbox.put(Input::Secret(SecretEvent::Failed { name }));
        }
        let sealed = sealed_for(&readers, &value_of(&sealed));
        let readers = readers.into_iter().map(|(reader, _)| reader).collect();
        self.outbox.put(Input::Secret(SecretEvent::Sealed { name, id, version, readers, sealed }));
    }

    /// Simulated programs use only what they declare.
    fn inspect(&mut self, Inspection { run, .. }: Inspection) {
        self.outbox.put(Input::Files(FilesEvent::Inspected { run, found: None }));
    }

    fn look_for(&mut self, programs: BTreeSet<String>) {
        let found = programs.into_iter().map(|program| (program, true)).collect();
        self.outbox.put(Input::Files(FilesEvent::Programs(found)));
    }

    fn read_last_lines(&mut self, log: InstanceId, run: RunId) {
        let lines = vec![format!("output of {run}")];
        self.outbox.put(Input::Files(FilesEvent::LastLines { service: log.service, run, lines }));
    }

    fn list_data(&mut self) {
        self.outbox.put(Input::Files(FilesEvent::Data(BTreeSet::new())));
    }

    fn remove_job_logs(&mut self, _: BTreeSet<ServiceName>) {}

    fn remove_data(&mut self, service: ServiceName, data: Data) {
        self.outbox.put(Input::Files(FilesEvent::Removed(service, data)));
    }

    fn list_volumes(&mut self) {
        self.outbox.put(Input::Files(self.keeper.with_volumes(|volumes| volumes.listed())));
    }

    fn change_volumes(&mut self, changes: Vec<(VolumeId, VolumeChange)>) {
        changes.into_iter().for_each(|(id, change)| self.keeper.change_volume(id, change));
        self.list_volumes();
    }
}
