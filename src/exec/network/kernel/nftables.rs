//! Transactions on IPv4 tables of nftables. Shell.
//!
//! The attributes of each message are numbered as in the enum of `nf_tables.h` that a comment names. `nft list ruleset`
//! shows the result.

mod rule;

use std::net::SocketAddrV4;

use nix::sys::socket::SockProtocol;

use super::netlink::{Attributes, Message, Netlink, find_text};
pub(crate) use rule::{Field, Rule};

const TABLE_F_OWNER: i32 = 2;

/// The length of `nfgenmsg`.
const HEADER_LEN: usize = 4;

/// A map's name, and the fields of its keys. Its values are an address and a port.
pub(crate) type Map<'a> = (&'a str, &'a [Field]);

/// Where a chain sees packets.
#[derive(Clone, Copy)]
pub(crate) enum Hook {
    BeforeTracking,
    TranslateInbound,
    /// Packets of this host, with the destination that their sender has chosen.
    BeforeLocalTranslation,
    TranslateLocal,
    TranslateOutbound,
    Forward,
}

/// Changes to one table, which the kernel applies together or not at all.
pub(crate) struct Batch {
    table: String,
    messages: Vec<Message>,
}

impl Batch {
    pub(crate) fn new(table: String) -> Self {
        Self { table, messages: vec![batch_mark(libc::NFNL_MSG_BATCH_BEGIN)] }
    }

    /// Adds a message. The table's name is attribute 1 in all of them.
    fn push(&mut self, kind: i32, flags: i32, attributes: impl FnOnce(Attributes) -> Attributes) {
        let named = header(libc::NFPROTO_IPV4).text(1, &self.table);
        self.messages.push(attributes(named).request(message_type(kind), flags));
    }

    /// Creates the table unless it exists.
    pub(crate) fn add_table(&mut self) {
        self.push(libc::NFT_MSG_NEWTABLE, libc::NLM_F_CREATE, |table| table);
    }

    /// Creates the table, which belongs to the socket that commits this batch. That requires Linux 5.12.
    pub(crate) fn add_owned_table(&mut self) {
        // nft_table_attributes
        self.push(libc::NFT_MSG_NEWTABLE, libc::NLM_F_CREATE | libc::NLM_F_EXCL, |table| {
            table.number(2, TABLE_F_OWNER)
        });
    }

    pub(crate) fn delete_table(&mut self) {
        self.push(libc::NFT_MSG_DELTABLE, 0, |table| table);
    }

    /// Creates a chain that accepts by default, unless it exists, and replaces its rules.
    pub(crate) fn set_chain(&mut self, name: &str, hook: Hook, rules: impl IntoIterator<Item = Rule>) {
        let (kind, number, priority) = match hook {
            Hook::BeforeTracking => ("filter", libc::NF_INET_PRE_ROUTING, libc::NF_IP_PRI_RAW),
            Hook::TranslateInbound => ("nat", libc::NF_INET_PRE_ROUTING, libc::NF_IP_PRI_NAT_DST),
            Hook::BeforeLocalTranslation => ("filter", libc::NF_INET_LOCAL_OUT, libc::NF_IP_PRI_MANGLE),
            Hook::TranslateLocal => ("nat", libc::NF_INET_LOCAL_OUT, libc::NF_IP_PRI_NAT_DST),
            Hook::TranslateOutbound => ("nat", libc::NF_INET_POST_ROUTING, libc::NF_IP_PRI_NAT_SRC),
            Hook::Forward => ("filter", libc::NF_INET_FORWARD, libc::NF_IP_PRI_FILTER),
        };
        // nft_hook_attributes, nft_chain_attributes
        let hook = Attributes::default().number(1, number).number(2, priority);
        self.push(libc::NFT_MSG_NEWCHAIN, libc::NLM_F_CREATE, |chain| chain.text(3, name).nest(4, hook).text(7, kind));
        // nft_rule_attributes
        self.push(libc::NFT_MSG_DELRULE, 0, |all| all.text(2, name));
        for rule in rules {
            let flags = libc::NLM_F_CREATE | libc::NLM_F_APPEND;
            self.push(libc::NFT_MSG_NEWRULE, flags, |new| new.text(2, name).nest(4, rule.expressions()));
        }
    }

    pub(crate) fn add_map(&mut self, (name, fields): Map<'_>) {
        let [(key_type, key_len), (value_type, value_len)] =
            [fields, &[Field::Destination, Field::Port]].map(Field::concatenation);
        let id = i32::try_from(self.messages.len()).expect("a batch has few messages");
        // nft_set_attributes
        self.push(libc::NFT_MSG_NEWSET, libc::NLM_F_CREATE, |map| {
            let map = map.text(2, name).number(3, libc::NFT_SET_MAP).number(10, id);
            map.number(4, key_type).number(5, key_len).number(6, value_type).number(7, value_len)
        });
    }

    /// Adds a map without values.
    pub(crate) fn add_set(&mut self, (name, fields): Map<'_>) {
        let (key_type, key_len) = Field::concatenation(fields);
        let id = i32::try_from(self.messages.len()).expect("a batch has few messages");
        // nft_set_attributes
        self.push(libc::NFT_MSG_NEWSET, libc::NLM_F_CREATE, |set| {
            set.text(2, name).number(10, id).number(4, key_type).number(5, key_len)
        });
    }

    pub(crate) fn add_member(&mut self, set: &str, key: &[Vec<u8>]) {
        let entry = Attributes::default().nest(1, concatenated(key));
        self.push_entry(libc::NFT_MSG_NEWSETELEM, libc::NLM_F_CREATE, set, entry);
    }

    pub(crate) fn add_entry(&mut self, map: &str, key: &[Vec<u8>], to: SocketAddrV4) {
        let to = [to.ip().octets().to_vec(), to.port().to_be_bytes().to_vec()];
        // nft_set_elem_attributes
        let entry = Attributes::default().nest(1, concatenated(key)).nest(2, concatenated(&to));
        self.push_entry(libc::NFT_MSG_NEWSETELEM, libc::NLM_F_CREATE, map, entry);
    }

    pub(crate) fn delete_entry(&mut self, map: &str, key: &[Vec<u8>]) {
        self.push_entry(libc::NFT_MSG_DELSETELEM, 0, map, Attributes::default().nest(1, concatenated(key)));
    }

    fn push_entry(&mut self, kind: i32, flags: i32, map: &str, entry: Attributes) {
        // nft_set_elem_list_attributes
        self.push(kind, flags, |list| list.text(2, map).nest(3, Attributes::default().nest(1, entry)));
    }
}

/// A value that consists of several fields, each padded to a register.
fn concatenated(fields: &[Vec<u8>]) -> Attributes {
    let padded = fields
        .iter()
        .flat_map(|field| field.iter().copied().chain(std::iter::repeat(0)).take(field.len().next_multiple_of(4)));
    rule::value(&padded.collect::<Vec<u8>>())
}

fn header(family: i32) -> Attributes {
    Attributes::after(&[family as u8, 0, 0, 0])
}

fn message_type(kind: i32) -> u16 {
    (libc::NFNL_SUBSYS_NFTABLES << 8 | kind) as u16
}

fn batch_mark(kind: i32) -> Message {
    Attributes::after(&[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8]).request(kind as u16, 0)
}

pub(crate) struct Netfilter(Netlink);

impl Netfilter {
    pub(crate) fn open() -> nix::Result<Self> {
        Netlink::open(SockProtocol::NetlinkNetFilter).map(Self)
    }

    pub(crate) fn commit(&mut self, mut batch: Batch) -> nix::Result<()> {
        batch.messages.push(batch_mark(libc::NFNL_MSG_BATCH_END));
        self.0.exchange(&batch.messages, |_| {})
    }

    /// The names of the IPv4 tables.
    pub(crate) fn tables(&mut self) -> nix::Result<Vec<String>> {
        let mut names = Vec::new();
        self.dump(libc::NFT_MSG_GETTABLE, header(libc::NFPROTO_IPV4), |table| names.extend(find_text(table, 1)))?;
        Ok(names)
    }

    fn dump(&mut self, kind: i32, filter: Attributes, mut each: impl FnMut(&[u8])) -> nix::Result<()> {
        let request = filter.request(message_type(kind), libc::NLM_F_DUMP);
        self.0.exchange(&[request], |body| each(body.get(HEADER_LEN..).unwrap_or_default()))
    }
}
