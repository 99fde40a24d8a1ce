//! Names and identifiers, valid by construction. Pure.
//!
//! Every identifier that crosses a module boundary has its own type here, so that a node key and a blob hash, both 32
//! bytes, cannot be confused. Values of these types are already validated, so internal code does not check them again.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;

/// The maximum length of a node or service name in bytes. It matches a DNS label (RFC 1035, 2.3.4), so that a name can
/// be used as one.
pub const NAME_LEN_MAX: usize = 63;

macro_rules! bytes32 {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, minicbor::Encode, minicbor::Decode)]
        #[cbor(transparent)]
        pub struct $name(#[cbor(with = "minicbor::bytes")] pub [u8; 32]);

        /// The order of the bytes. The first eight nearly always decide, which saves a call of `memcmp`.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                let head = |[a, b, c, d, e, f, g, h, ..]: [u8; 32]| u64::from_be_bytes([a, b, c, d, e, f, g, h]);
                head(self.0).cmp(&head(other.0)).then_with(|| self.0.cmp(&other.0))
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// The first ten hexadecimal digits, for display only, never for look-ups.
            pub fn short(&self) -> String {
                HEXLOWER.encode(&self.0[..5])
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&HEXLOWER.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.short())
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                let bytes = HEXLOWER.decode(text.as_bytes()).ok();
                let array = bytes.and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
                array.map($name).ok_or_else(|| IdError { what: $what, text: text.to_owned() })
            }
        }
    };
}

bytes32!(
    /// The ed25519 public key of a node, which identifies it for the lifetime of its data directory.
    NodeKey, "a node key"
);
bytes32!(
    /// A cluster's identity: the BLAKE3 hash of its founding record.
    ClusterId, "a cluster identity"
);
bytes32!(
    /// The BLAKE3 hash of a blob, which is its only name.
    BlobHash, "a blob hash"
);

impl BlobHash {
    /// The hash of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }
}

/// The text is not a valid hexadecimal identifier.
#[derive(Debug, thiserror::Error)]
#[error("`{text}` is not {what}: expected 64 lower-case hexadecimal digits")]
pub struct IdError {
    what: &'static str,
    text: String,
}

/// Why a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("a name must not be empty")]
    Empty,
    /// The text is longer than [`NAME_LEN_MAX`].
    #[error("`{0}…` is {1} characters long; the limit for a name is {NAME_LEN_MAX}")]
    TooLong(String, usize),
    /// The text contains a character other than `a-z 0-9 - _ .`.
    #[error("`{text}` contains {bad}; a name may contain only the letters a-z, digits, `-`, `_` and `.`", text = on_one_line(.0), bad = shown(*.1))]
    BadCharacter(String, char),
    /// The text starts or ends with `-`, `_` or `.`.
    #[error("`{0}` must start and end with a letter or a digit")]
    BadEnd(String),
    /// The text is a reserved word for a set of nodes.
    #[error("`{0}` is a reserved word and cannot name a node")]
    Reserved(String),
}

/// Formats a character for a message. A non-ASCII character may be invisible or resemble another, so its code point is
/// included.
pub fn shown(character: char) -> String {
    let code = u32::from(character);
    match character {
        _ if character.is_ascii() => format!("`{}`", character.escape_debug()),
        _ if character.escape_debug().count() > 1 => format!("an invisible character (U+{code:04X})"),
        _ => format!("`{character}` (U+{code:04X})"),
    }
}

fn on_one_line(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

fn check_name(text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty);
    }
    if text.len() > NAME_LEN_MAX {
        return Err(NameError::TooLong(text.chars().take(20).collect(), text.chars().count()));
    }
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_' | '.');
    if let Some(bad) = text.chars().find(|c| !allowed(*c)) {
        return Err(NameError::BadCharacter(text.to_owned(), bad));
    }
    let end = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    if !end(text.chars().next()) || !end(text.chars().next_back()) {
        return Err(NameError::BadEnd(text.to_owned()));
    }
    Ok(())
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $reserved:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, minicbor::Encode)]
        #[cbor(transparent)]
        pub struct $name(#[n(0)] String);

        /// Decoded names are validated too, because they become paths and cgroup names.
        impl<'b, C> minicbor::Decode<'b, C> for $name {
            fn decode(decoder: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
                let at = decoder.position();
                Self::new(decoder.str()?).map_err(|error| minicbor::decode::Error::message(error).at(at))
            }
        }

        impl $name {
            /// Validates `text`.
            pub fn new(text: &str) -> Result<Self, NameError> {
                check_name(text)?;
                if $reserved.contains(&text) {
                    return Err(NameError::Reserved(text.to_owned()));
                }
                Ok(Self(text.to_owned()))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }
    };
}

/// Words that denote sets of nodes in a specification, and so cannot be node names.
pub const RESERVED_NODE_NAMES: [&str; 3] = ["local", "any", "all"];

name!(
    /// The name of a service or cron job.
    ServiceName, [""; 0]
);
name!(
    /// The name of an app.
    AppName, [""; 0]
);
name!(
    /// The name of a workflow.
    WorkflowName, [""; 0]
);
name!(
    /// The name of a state of OpenTofu or Terraform.
    StateName, [""; 0]
);
name!(
    /// The name of a backup target or a notification target.
    TargetName, [""; 0]
);
name!(
    /// The name of a volume of a service.
    VolumeName, [""; 0]
);
name!(
    /// A node's name, set by `--name` when it joined. Never one of [`RESERVED_NODE_NAMES`].
    NodeName, RESERVED_NODE_NAMES
);

impl AppName {
    /// The name of a service that would collide with the app. The names of its parts begin with it.
    pub fn to_service_name(&self) -> ServiceName {
        ServiceName(self.0.clone())
    }
}

impl WorkflowName {
    /// The inverse of [`Self::to_service_name`].
    pub fn from_service_name(name: &ServiceName) -> Self {
        Self(name.0.clone())
    }

    /// The name where a workflow is treated as a service: in the key of a cron job, and among a secret's users.
    pub fn to_service_name(&self) -> ServiceName {
        ServiceName(self.0.clone())
    }
}

/// The maximum length of a shared file's or secret's name in bytes. The name is part of a document key, which older
/// members limit to 160 bytes.
pub const GIVEN_NAME_LEN_MAX: usize = 150;

/// Why the name of a shared file or secret is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GivenNameError {
    /// Empty, or only whitespace.
    #[error("a name must not be empty")]
    Empty,
    /// Longer than [`GIVEN_NAME_LEN_MAX`].
    #[error("`{0}…` is {1} bytes long; the limit for this name is {GIVEN_NAME_LEN_MAX}")]
    TooLong(String, usize),
    /// Contains a `/` or a control character.
    #[error("`{text}` contains {bad}, which is not allowed in a name", text = on_one_line(.0), bad = shown(*.1))]
    BadCharacter(String, char),
    /// Leading or trailing whitespace is invisible and easily lost.
    #[error("`{0}` starts or ends with a space")]
    Space(String),
}

fn check_given_name(text: &str) -> Result<(), GivenNameError> {
    if text.trim().is_empty() {
        return Err(GivenNameError::Empty);
    }
    if text.len() > GIVEN_NAME_LEN_MAX {
        return Err(GivenNameError::TooLong(text.chars().take(20).collect(), text.len()));
    }
    if let Some(bad) = text.chars().find(|c| *c == '/' || c.is_control()) {
        return Err(GivenNameError::BadCharacter(text.to_owned(), bad));
    }
    if text.trim() != text {
        return Err(GivenNameError::Space(text.to_owned()));
    }
    Ok(())
}

macro_rules! given_name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, minicbor::Encode)]
        #[cbor(transparent)]
        pub struct $name(#[n(0)] String);

        impl $name {
            /// Validates `text`.
            pub fn new(text: &str) -> Result<Self, GivenNameError> {
                check_given_name(text).map(|()| Self(text.to_owned()))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        /// Decoded names are validated too.
        impl<'b, C> minicbor::Decode<'b, C> for $name {
            fn decode(decoder: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
                let at = decoder.position();
                Self::new(decoder.str()?).map_err(|error| minicbor::decode::Error::message(error).at(at))
            }
        }
    };
}

given_name!(
    /// The user-chosen name of a shared file: any single line of text without a slash.
    FileName
);
given_name!(
    /// The name of a secret, with the same rules as [`FileName`].
    SecretName
);

impl SecretName {
    /// The name of a secret that narun keeps for itself. No request or specification can name it: it has a slash.
    pub fn internal(area: &str, name: &str) -> Self {
        Self(format!("{area}/{name}"))
    }

    /// The area of an [internal](Self::internal) secret.
    pub fn area(&self) -> Option<&str> {
        self.0.split_once('/').map(|(area, _)| area)
    }
}

/// One replica of a service on one node: `<service>-<index>`. Within the cluster, (service, node, index) identifies it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct InstanceId {
    #[n(0)]
    pub service: ServiceName,
    /// The replica number from 0, counted per node (`nodes:`) or per cluster (`replicas:`).
    #[n(1)]
    pub index: u32,
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}-{}", self.service, self.index))
    }
}

/// The name prefix of a job's instances. The first digits of the job's ID follow.
const JOB_PREFIX: &str = "job-";

/// The name prefix of a workflow run's directories.
const WORKFLOW_RUN_PREFIX: &str = "flow-";

/// The name prefix of the directory of an attempt that leaves files.
const ATTEMPT_PREFIX: &str = "attempt-";

/// The number of ID digits in these names.
const JOB_DIGITS: usize = 16;

/// The pseudo-service of a job's instances, after which their logs are named.
pub fn job_service(job: RunId) -> ServiceName {
    named_after(JOB_PREFIX, job)
}

/// The first digits of the job's ID, if `service` is a job's pseudo-service.
pub fn job_digits(service: &ServiceName) -> Option<&str> {
    digits(JOB_PREFIX, service)
}

/// The pseudo-service of a workflow run's workspaces.
pub fn workflow_run_service(workflow_run: WorkflowRunId) -> ServiceName {
    named_after(WORKFLOW_RUN_PREFIX, workflow_run)
}

/// The first digits of the workflow run's ID, if `service` is a workflow run's pseudo-service.
pub fn workflow_run_digits(service: &ServiceName) -> Option<&str> {
    digits(WORKFLOW_RUN_PREFIX, service)
}

/// The pseudo-service of the working directory of an attempt whose files are still needed after it finishes.
pub fn attempt_service(attempt: RunId) -> ServiceName {
    named_after(ATTEMPT_PREFIX, attempt)
}

/// The first digits of the attempt's ID, if `service` is an attempt's pseudo-service.
pub fn attempt_digits(service: &ServiceName) -> Option<&str> {
    digits(ATTEMPT_PREFIX, service)
}

fn named_after(prefix: &str, id: impl fmt::Display) -> ServiceName {
    ServiceName(format!("{prefix}{}", &id.to_string()[..JOB_DIGITS]))
}

fn digits<'a>(prefix: &str, service: &'a ServiceName) -> Option<&'a str> {
    let digits = service.as_str().strip_prefix(prefix)?;
    let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    (digits.len() == JOB_DIGITS && digits.bytes().all(is_hex)).then_some(digits)
}

/// A volume: a directory with one instance's data. Each node has its own.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct VolumeId {
    #[n(0)]
    pub instance: InstanceId,
    /// The revision that redeployed the service after a deletion, or 0 if it was never deleted.
    #[n(1)]
    pub origin: u32,
    /// The name in the specification.
    #[n(2)]
    pub name: VolumeName,
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.instance, self.name))
    }
}

/// Defines an ID of 16 bytes, which is written as 32 hexadecimal digits.
macro_rules! bytes16 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, minicbor::Encode, minicbor::Decode)]
        #[cbor(transparent)]
        pub struct $name(#[cbor(with = "minicbor::bytes")] pub [u8; 16]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&HEXLOWER.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), HEXLOWER.encode(&self.0[..4]))
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                let bytes = HEXLOWER.decode(text.as_bytes()).ok().and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
                bytes.map(Self).ok_or_else(|| IdError { what: "a run identifier", text: text.to_owned() })
            }
        }
    };
}

bytes16! {
    /// Identifies one start of an instance, a cron run, a job, or one attempt of a run or job. It is unique in the
    /// cluster, so a late message about an earlier start can be recognized.
    RunId
}

bytes16! {
    /// Identifies a run of a workflow. Its steps are jobs, which have a [`RunId`].
    WorkflowRunId
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_of_a_job_are_known_by_their_name() {
        let service = job_service(RunId([0xab; 16]));
        assert_eq!(service.as_str(), "job-abababababababab");
        assert_eq!(job_digits(&service), Some("abababababababab"));
        for other in ["job-1", "job-abababababababag", "web", "job-ababababababababab"] {
            assert_eq!(job_digits(&ServiceName::new(other).unwrap()), None, "{other}");
        }
    }

    #[test]
    fn a_name_is_a_label() {
        for good in ["a", "web", "web-1", "db.eu_1", "0"] {
            assert_eq!(ServiceName::new(good).unwrap().as_str(), good);
        }
        assert_eq!(ServiceName::new(""), Err(NameError::Empty));
        assert!(matches!(ServiceName::new(&"x".repeat(300)), Err(NameError::TooLong(_, 300))));
        assert!(matches!(ServiceName::new("a b"), Err(NameError::BadCharacter(_, ' '))));
        assert!(matches!(ServiceName::new("a/b"), Err(NameError::BadCharacter(_, '/'))));
        assert!(matches!(ServiceName::new("-a"), Err(NameError::BadEnd(_))));
        assert!(matches!(ServiceName::new(".."), Err(NameError::BadEnd(_))));
        assert!(matches!(NodeName::new("any"), Err(NameError::Reserved(_))));
    }

    #[test]
    fn a_name_that_breaks_the_rule_is_not_decoded() {
        let good = NodeName::new("n1").unwrap();
        assert_eq!(minicbor::decode::<NodeName>(&minicbor::to_vec(&good).unwrap()).unwrap(), good);
        for bad in ["", "../../etc", "a/b", "A", &"x".repeat(64)] {
            let bytes = minicbor::to_vec(bad).unwrap();
            assert!(minicbor::decode::<ServiceName>(&bytes).is_err(), "{bad}");
            assert!(minicbor::decode::<NodeName>(&bytes).is_err(), "{bad}");
        }
        let reserved = minicbor::to_vec("all").unwrap();
        assert!(minicbor::decode::<ServiceName>(&reserved).is_ok(), "only nodes have reserved names");
        let error = minicbor::decode::<NodeName>(&reserved).unwrap_err();
        assert!(error.to_string().contains("`all` is a reserved word"), "{error}");
    }

    #[test]
    fn files_are_named_as_people_name_them() {
        for good in ["app.yaml", "My Config (old).txt", "grün", ".env", "..", "-x"] {
            assert_eq!(FileName::new(good).unwrap().as_str(), good);
        }
        let long = "x".repeat(GIVEN_NAME_LEN_MAX + 1);
        for (bad, said) in [
            ("", "empty"),
            (" ", "empty"),
            ("a/b", "contains `/`"),
            ("a\nb", "`\\n`"),
            ("a ", "space"),
            (&long, "151 bytes"),
        ] {
            let error = FileName::new(bad).unwrap_err().to_string();
            assert!(error.contains(said), "{error}");
            assert!(minicbor::decode::<FileName>(&minicbor::to_vec(bad).unwrap()).is_err());
        }
    }

    #[test]
    fn hashes_survive_text() {
        let hash = BlobHash::of(b"narun");
        assert_eq!(hash.to_string().parse::<BlobHash>().unwrap(), hash);
        assert!("zz".parse::<BlobHash>().is_err());
    }
}
