//! Reads DNS queries and writes responses (RFC 1035, 4; RFC 6891). Pure.
//!
//! Of a query, only the header, the question and the OPT record are interpreted. The question is copied into the
//! response as it is, so every type and every spelling of a name is preserved.
//!
//! The server uses no DNS library, because it writes only five record types and this file is fuzzed. `hickory-proto`
//! 0.26 adds 37,000 lines that nothing else builds, and `hickory-server` comes on top of them. Its encoder stops
//! compressing after 120 names, and sets the TC flag when only additional records are left out. `simple-dns` 0.12
//! rejects queries for types that it does not know, reads the EDNS version from the wrong byte, and has no DO flag.

use std::net::IpAddr;

use super::QUERY_LEN_MAX;
use super::zone::ZONE;

/// The numbers of record types and query types.
pub(super) mod kind {
    pub(crate) const A: u16 = 1;
    pub(crate) const NS: u16 = 2;
    pub(crate) const SOA: u16 = 6;
    pub(crate) const AAAA: u16 = 28;
    pub(crate) const SRV: u16 = 33;
    pub(crate) const OPT: u16 = 41;
    pub(crate) const IXFR: u16 = 251;
    pub(crate) const AXFR: u16 = 252;
    pub(crate) const ANY: u16 = 255;
}

const CLASS_IN: u16 = 1;
const CLASS_ANY: u16 = 255;

// The flags of the header.
const RESPONSE: u16 = 0x8000;
const OPCODE: u16 = 0x7800;
const AUTHORITATIVE: u16 = 0x0400;
const TRUNCATED: u16 = 0x0200;
const RECURSION_DESIRED: u16 = 0x0100;
const CHECKING_DISABLED: u16 = 0x0010;

/// The DO flag of an OPT record. A server copies it even if it has no signatures (RFC 3225, 3).
const DNSSEC_OK: u16 = 0x8000;

const HEADER_LEN: usize = 12;
const LABEL_LEN_MAX: usize = 63;
const NAME_LEN_MAX: usize = 255;

/// The size of an OPT record without options.
const OPT_LEN: usize = 11;

/// The high bits that mark the first byte of a pointer to an earlier name.
const POINTER: u8 = 0xc0;

/// A pointer to the name in the question.
const QUESTION_NAME: [u8; 2] = [POINTER, HEADER_LEN as u8];

/// How long records and negative responses may be cached, in seconds. It is short because instances change often.
const TTL_SECONDS: u32 = 1;

/// The serial number and the refresh, retry and expiry times of the SOA record. Only secondary servers read them, and
/// the zone is never transferred.
const SOA_NUMBERS: [u32; 4] = [1, 3600, 600, 86_400];

/// The header of a query.
#[derive(Clone, Copy)]
pub(super) struct Header {
    id: u16,
    flags: u16,
    /// The sizes of the question, answer, authority and additional sections.
    counts: [u16; 4],
}

impl Header {
    /// `None` if the message is too short or is a response.
    pub(super) fn read(message: &[u8]) -> Option<Self> {
        let mut reader = Reader(message);
        let (id, flags) = (reader.number()?, reader.number()?);
        let counts = [reader.number()?, reader.number()?, reader.number()?, reader.number()?];
        (flags & RESPONSE == 0).then_some(Self { id, flags, counts })
    }

    pub(super) fn is_standard_query(self) -> bool {
        self.flags & OPCODE == 0
    }

    /// The response to a query of which only the header is readable.
    pub(super) fn refuse(self, code: Code) -> Vec<u8> {
        self.response(code as u16, [0; 4])
    }

    /// The header of the response.
    fn response(self, flags: u16, counts: [u16; 4]) -> Vec<u8> {
        let flags = RESPONSE | flags | (self.flags & (OPCODE | RECURSION_DESIRED | CHECKING_DISABLED));
        [self.id, flags].into_iter().chain(counts).flat_map(u16::to_be_bytes).collect()
    }
}

/// A well-formed query.
pub(super) struct Query<'a> {
    pub(super) header: Header,
    /// `None` unless there is exactly one question (RFC 9619).
    pub(super) question: Option<Question<'a>>,
    pub(super) edns: Option<Edns>,
}

pub(super) struct Question<'a> {
    /// In lower case, without the trailing dot. `?` replaces the bytes that no name in the zone has.
    pub(super) name: String,
    pub(super) kind: u16,
    /// Whether the class includes IN.
    pub(super) is_internet: bool,
    bytes: &'a [u8],
}

/// The OPT record of a query. Its options are ignored.
#[derive(Clone, Copy)]
pub(super) struct Edns {
    /// The largest datagram that the client accepts.
    pub(super) payload_len: u16,
    pub(super) version: u8,
    flags: u16,
}

impl<'a> Query<'a> {
    /// `None` if the message is malformed.
    pub(super) fn read(header: Header, message: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(message.get(HEADER_LEN..)?);
        let [questions, records @ ..] = header.counts;
        let mut question = None;
        if questions == 1 {
            question = Some(reader.question()?);
        } else {
            for _ in 0..questions {
                reader.skip_name()?;
                reader.take(4)?;
            }
        }
        let mut edns = None;
        for _ in 0..records.into_iter().map(u32::from).sum::<u32>() {
            reader.skip_name()?;
            // An OPT record keeps its fields in the class and the TTL.
            let (record_kind, payload_len) = (reader.number()?, reader.number()?);
            let ([_, version], flags) = (reader.number()?.to_be_bytes(), reader.number()?);
            let data_len = reader.number()?;
            reader.take(data_len.into())?;
            if record_kind == kind::OPT && edns.replace(Edns { payload_len, version, flags }).is_some() {
                return None;
            }
        }
        Some(Self { header, question, edns })
    }
}

/// The unread part of a message.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn number(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes([self.byte()?, self.byte()?]))
    }

    /// Reads the first question. No name precedes it, so it cannot contain a pointer.
    fn question(&mut self) -> Option<Question<'a>> {
        let start = self.0;
        let mut labels = Vec::new();
        loop {
            let len = usize::from(self.byte()?);
            if len > LABEL_LEN_MAX || start.len() - self.0.len() > NAME_LEN_MAX {
                return None;
            }
            if len == 0 {
                break;
            }
            let readable = |&byte: &u8| if is_name_byte(byte) { char::from(byte.to_ascii_lowercase()) } else { '?' };
            labels.push(self.take(len)?.iter().map(readable).collect::<String>());
        }
        let (kind, is_internet) = (self.number()?, matches!(self.number()?, CLASS_IN | CLASS_ANY));
        Some(Question { name: labels.join("."), kind, is_internet, bytes: &start[..start.len() - self.0.len()] })
    }

    /// Skips a name without following its pointer.
    fn skip_name(&mut self) -> Option<()> {
        loop {
            match self.byte()? {
                0 => return Some(()),
                POINTER.. => return self.byte().map(drop),
                len => self.take(len.into())?,
            };
        }
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

/// A domain name in wire format, uncompressed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(Vec<u8>);

impl Name {
    pub(super) fn root() -> Self {
        Self(vec![0])
    }

    /// `None` if the text is not a valid name.
    pub(super) fn new(text: &str) -> Option<Self> {
        let mut bytes = Vec::new();
        for label in text.strip_suffix('.').unwrap_or(text).split('.') {
            if !(1..=LABEL_LEN_MAX).contains(&label.len()) || !label.bytes().all(is_name_byte) {
                return None;
            }
            bytes.push(u8::try_from(label.len()).ok()?);
            bytes.extend(label.bytes());
        }
        bytes.push(0);
        (bytes.len() <= NAME_LEN_MAX).then_some(Self(bytes))
    }
}

/// A record without its owner's name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Record {
    /// A or AAAA.
    Address(IpAddr),
    /// SRV, with the target's address if the target is in the zone.
    Service { port: u16, target: Name, address: Option<IpAddr> },
    /// NS.
    NameServer(Name),
    /// SOA, with the name of the primary server.
    Soa(Name),
}

impl Record {
    pub(super) fn kind(&self) -> u16 {
        match self {
            Self::Address(IpAddr::V4(_)) => kind::A,
            Self::Address(IpAddr::V6(_)) => kind::AAAA,
            Self::Service { .. } => kind::SRV,
            Self::NameServer(_) => kind::NS,
            Self::Soa(_) => kind::SOA,
        }
    }

    /// Encodes the record after `owner`, which is a name or a pointer.
    fn encode(&self, owner: &[u8]) -> Vec<u8> {
        let data = match self {
            Self::Address(IpAddr::V4(ip)) => ip.octets().to_vec(),
            Self::Address(IpAddr::V6(ip)) => ip.octets().to_vec(),
            Self::Service { port, target, .. } => {
                let (priority, weight) = (0, 1);
                [[priority, weight, *port].map(u16::to_be_bytes).as_flattened(), &target.0[..]].concat()
            }
            Self::NameServer(server) => server.0.clone(),
            Self::Soa(server) => {
                // The zone has no mailbox of an administrator.
                let mailbox = Name::root();
                let numbers = SOA_NUMBERS.map(u32::to_be_bytes);
                [&server.0[..], &mailbox.0[..], numbers.as_flattened(), &TTL_SECONDS.to_be_bytes()[..]].concat()
            }
        };
        let mut bytes = owner.to_vec();
        bytes.extend([self.kind(), CLASS_IN].map(u16::to_be_bytes).as_flattened());
        bytes.extend(TTL_SECONDS.to_be_bytes());
        bytes.extend(count(data.len()).to_be_bytes());
        bytes.extend(data);
        bytes
    }
}

/// A response code.
#[derive(Clone, Copy)]
pub(super) enum Code {
    NoError = 0,
    FormatError = 1,
    NameError = 3,
    NotImplemented = 4,
    Refused = 5,
    BadVersion = 16,
}

/// The content of a response.
pub(super) struct Response {
    pub(super) code: Code,
    /// Records of the question's name.
    pub(super) answers: Vec<Record>,
    /// A record of the zone's name.
    pub(super) authority: Option<Record>,
}

impl Response {
    /// Encodes the response in at most `len_max` bytes, which must hold the header, the question and an OPT record.
    ///
    /// If answers are left out, the response has the TC flag and always the same first answers: HAProxy does not
    /// retry over TCP, and removes the servers that a truncated response lacks.
    pub(super) fn write(&self, query: &Query<'_>, len_max: u16) -> Vec<u8> {
        let question = query.question.as_ref().map_or(&[][..], |question| question.bytes);
        let opt_len = if query.edns.is_some() { OPT_LEN } else { 0 };
        let mut space = usize::from(len_max).saturating_sub(HEADER_LEN + question.len() + opt_len);
        let mut fits = |record: &Vec<u8>| space.checked_sub(record.len()).map(|rest| space = rest).is_some();

        let mut answers: Vec<_> =
            self.answers.iter().map(|record| record.encode(&QUESTION_NAME)).take_while(&mut fits).collect();
        let zone = Name::new(ZONE).unwrap_or_else(Name::root);
        let authority: Vec<_> = self.authority.iter().map(|soa| soa.encode(&zone.0)).take_while(&mut fits).collect();
        let is_truncated = answers.len() < self.answers.len() || authority.len() < self.authority.iter().len();
        // An address is repeated for each SRV record with that target, because HAProxy uses each copy for one server.
        // Addresses that do not fit do not count as truncation (RFC 2181, 9).
        let addresses = self.answers.iter().take(answers.len()).filter_map(|record| match record {
            Record::Service { target, address, .. } => Some(Record::Address((*address)?).encode(&target.0)),
            _ => None,
        });
        let mut additional: Vec<_> = addresses.take_while(&mut fits).collect();
        // Many clients use only the first answer. The ID is random, so it spreads them.
        let first = usize::from(query.header.id) % answers.len().max(1);
        answers.rotate_left(first);

        let code = self.code as u16;
        additional.extend(query.edns.map(|edns| {
            // The bits of the code above the header's four, and version 0.
            let fields = [kind::OPT, QUERY_LEN_MAX, (code >> 4) << 8, edns.flags & DNSSEC_OK, 0];
            [&Name::root().0[..], fields.map(u16::to_be_bytes).as_flattened()].concat()
        }));
        let authoritative = if matches!(self.code, Code::NoError | Code::NameError) { AUTHORITATIVE } else { 0 };
        let flags = authoritative | if is_truncated { TRUNCATED } else { 0 } | (code & 0xf);
        let counts = [query.question.iter().len(), answers.len(), authority.len(), additional.len()].map(count);
        let mut bytes = query.header.response(flags, counts);
        bytes.extend(question);
        bytes.extend([answers, authority, additional].into_iter().flatten().flatten());
        bytes
    }
}

/// A length or a number of records, which the size limit of a message keeps within 16 bits.
fn count(number: usize) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}
