//! The kinds of documents in the catalog. Pure.
//!
//! Code that must consider every kind matches a [`DocKind`] without a wildcard, so that a new kind does not compile
//! until each such place has decided about it.

use narun_core::ids::{
    AppName, FileName, InstanceId, NodeKey, SecretName, ServiceName, StateName, TargetName, WorkflowName,
};

use crate::catalog::DocKey;
use crate::{certificate, notification, state, target};

/// What a document is about. A kind comes after those that are needed to read it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DocKind<'a> {
    File(FileName),
    /// A user's secret or an internal one. Notification targets and backup targets are internal secrets.
    Secret(SecretName),
    /// A service or a schedule.
    Service(ServiceName),
    App(AppName),
    Maintenance(ServiceName),
    ApiRoute,
    /// The labels, addresses and drain of a node, and the deletions of its volumes.
    Node(NodeKey),
    /// The name of a container image.
    Image,
    /// A host's certificate, by the host's ID.
    Certificate(&'a str),
    /// The requests to renew a host's certificate, by the host's ID.
    Renewal(&'a str),
    AcmeSettings,
    Snapshot,
    SnapshotOrders(NodeKey),
    /// The cluster's backups in a target.
    Backups,
    Transfer(InstanceId),
    /// A run-time setting, as `SCOPE/NAME`.
    Setting(&'a str),
    /// A state of OpenTofu or Terraform.
    State(StateName),
    TokenRule(ServiceName),
    Token(&'a str),
    Workflow(WorkflowName),
    Upgrade,
    NodeOrder,
    Admission(NodeKey),
    Removal(NodeKey),
    /// A document of a later version, or one with an invalid name. It is stored and relayed.
    Unknown,
}

/// What a secret holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SecretKind<'a> {
    User,
    /// The value of the secret setting with this name.
    Setting(&'a str),
    NotificationTarget(TargetName),
    BackupTarget(TargetName),
    /// The key of a certificate or of an ACME account.
    CertificateKey,
    SnapshotKey,
    StateKey,
    /// A value of a user's secret that is not current yet.
    Staged,
    /// An internal secret of a later version.
    Unknown,
}

impl<'a> SecretKind<'a> {
    pub fn of(secret: &'a SecretName) -> Self {
        let Some((area, name)) = secret.as_str().split_once('/') else { return Self::User };
        match (area, TargetName::new(name)) {
            (SETTING_AREA, _) => Self::Setting(name),
            (notification::AREA, Ok(name)) => Self::NotificationTarget(name),
            (target::AREA, Ok(name)) => Self::BackupTarget(name),
            (certificate::KEY_AREA, _) => Self::CertificateKey,
            (target::KEY_AREA, _) => Self::SnapshotKey,
            (state::KEY_AREA, _) => Self::StateKey,
            (crate::secret::STAGED_AREA, _) => Self::Staged,
            _ => Self::Unknown,
        }
    }
}

/// The area of the secrets that hold the values of secret settings.
pub const SETTING_AREA: &str = "setting";

impl DocKey {
    pub fn kind(&self) -> DocKind<'_> {
        self.as_str().split_once('/').and_then(|(kind, name)| DocKind::parse(kind, name)).unwrap_or(DocKind::Unknown)
    }
}

impl<'a> DocKind<'a> {
    fn parse(kind: &str, name: &'a str) -> Option<Self> {
        let service = || ServiceName::new(name).ok();
        Some(match (kind, name) {
            ("file", _) => Self::File(FileName::new(name).ok()?),
            ("secret", _) => Self::Secret(SecretName::new(name).ok()?),
            ("key", _) => Self::Secret(name.split_once('/').map(|(area, name)| SecretName::internal(area, name))?),
            ("service", _) => Self::Service(service()?),
            ("app", _) => Self::App(name.parse().ok()?),
            ("maintenance", _) => Self::Maintenance(service()?),
            ("setting", "api-route") => Self::ApiRoute,
            ("setting", "acme") => Self::AcmeSettings,
            ("setting", "upgrade") => Self::Upgrade,
            ("node", _) => Self::Node(name.parse().ok()?),
            ("image", _) => Self::Image,
            ("certificate", _) => Self::Certificate(name),
            ("renewal", _) => Self::Renewal(name),
            ("snapshot", _) => Self::Snapshot,
            ("snapshot-order", _) => Self::SnapshotOrders(name.parse().ok()?),
            ("backups", _) => Self::Backups,
            ("transfer", _) => {
                let (service, index) = name.rsplit_once('-')?;
                Self::Transfer(InstanceId { service: ServiceName::new(service).ok()?, index: index.parse().ok()? })
            }
            ("value", _) => Self::Setting(name),
            ("state", _) => Self::State(name.parse().ok()?),
            ("token-rule", _) => Self::TokenRule(service()?),
            ("token", _) if !name.is_empty() && name.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
                Self::Token(name)
            }
            ("workflow", _) => Self::Workflow(name.parse().ok()?),
            ("node-order", _) => Self::NodeOrder,
            ("admission", _) => Self::Admission(name.parse().ok()?),
            ("removal", _) => Self::Removal(name.parse().ok()?),
            _ => return None,
        })
    }

    /// Whether the document is a signed admission or removal.
    pub fn is_statement(&self) -> bool {
        matches!(self, Self::Admission(_) | Self::Removal(_))
    }

    /// Whether the document only describes the members and their versions, and holds nothing that runs or is stored.
    pub fn is_about_members(&self) -> bool {
        match self {
            Self::Admission(_)
            | Self::Removal(_)
            | Self::Node(_)
            | Self::SnapshotOrders(_)
            | Self::Upgrade
            | Self::NodeOrder => true,
            Self::File(_)
            | Self::Secret(_)
            | Self::Service(_)
            | Self::App(_)
            | Self::Maintenance(_)
            | Self::ApiRoute
            | Self::Image
            | Self::Certificate(_)
            | Self::Renewal(_)
            | Self::AcmeSettings
            | Self::Snapshot
            | Self::Backups
            | Self::Transfer(_)
            | Self::Setting(_)
            | Self::State(_)
            | Self::TokenRule(_)
            | Self::Token(_)
            | Self::Workflow(_)
            | Self::Unknown => false,
        }
    }
}
