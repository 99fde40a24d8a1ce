//! Derives the cluster's membership from all admissions and removals. Pure.
//!
//! Statements are only ever added. The verdict depends on the set of statements, not on their order, so all nodes with
//! the same statements derive the same members. These rules apply in order:
//!
//! 1. A statement is valid if it is signed by the key that it names as its author.
//! 2. Every node that was ever admitted has a *rank*: its distance from the founder in admissions, then its key.
//! 3. In rank order, a node's removals take effect unless a node of higher rank has removed it. If two members remove
//!    each other, exactly one stays, and it is the same one everywhere.
//! 4. A node is a member if it has a chain of admissions to the founder and has not been removed. A removed node's
//!    admissions are valid only if its removal lists them. Any other node that it admitted, before or after, is
//!    excluded.
//! 5. If two members with the same name were admitted on different sides of a partition, the earlier one stays.
//!
//! A removed key can never rejoin; its host must join with a new key. Rank protects the older of two members, not the
//! more trustworthy one. An attacker with a member's key can do harm until all nodes have learned of its removal.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use narun_core::ids::{ClusterId, NodeKey, NodeName};
use narun_core::time::Wall;

use crate::admission::{ADMISSION_DOMAIN, Admission, Founding, REMOVAL_DOMAIN, Removal, Role, Signatures, Signed};

/// The limit on admissions over a cluster's lifetime. Each takes about 400 bytes on every node permanently, and a
/// joining node receives all of them. Replacing a host every hour reaches the limit after a year.
pub const ADMISSIONS_MAX: usize = 10_000;

/// Identifies a statement by the hash of all its bytes.
type StatementId = [u8; 32];

/// The content of a statement whose signature is valid.
#[derive(Clone, Debug)]
pub enum Statement {
    Admission(Admission),
    Removal(Removal),
}

impl Statement {
    /// Whether the statement is about this key.
    fn concerns(&self, key: &NodeKey) -> bool {
        match self {
            Self::Admission(admission) => admission.key == *key,
            Self::Removal(removal) => removal.key == *key || removal.admissions.iter().any(|one| one.key == *key),
        }
    }

    /// The nodes whose membership determines whether the statement takes effect.
    fn hangs_on(&self) -> Vec<NodeKey> {
        match self {
            Self::Admission(admission) => vec![admission.by],
            Self::Removal(removal) => vec![removal.by, removal.key],
        }
    }
}

/// Why a previously admitted key is not a member.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Gone {
    #[n(0)]
    pub name: NodeName,
    #[n(1)]
    pub cause: GoneCause,
}

/// Why a node is not a member.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum GoneCause {
    /// The node left.
    #[n(0)]
    Left(#[n(0)] Wall),
    /// A member removed the node.
    #[n(1)]
    Removed {
        /// The removing member's name.
        #[n(0)]
        by: NodeName,
        #[n(1)]
        at: Wall,
    },
    /// The admitting member was removed before any other member learned of the admission.
    #[n(2)]
    Unvouched {
        /// The admitting member's name.
        #[n(0)]
        by: NodeName,
    },
    /// Another node with the same name was admitted earlier, on the other side of a partition.
    #[n(3)]
    NameTaken {
        /// The other node's key.
        #[n(0)]
        by: NodeKey,
        /// When the other node was admitted.
        #[n(1)]
        at: Wall,
    },
}

impl std::fmt::Display for Gone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = &self.name;
        match &self.cause {
            GoneCause::Left(at) => write!(f, "`{name}` left the cluster at {at}"),
            GoneCause::Removed { by, at } => write!(f, "`{name}` was removed from the cluster by `{by}` at {at}"),
            GoneCause::Unvouched { by } => {
                write!(
                    f,
                    "`{name}` was admitted by `{by}`, which was removed before other members learned of the admission"
                )
            }
            GoneCause::NameTaken { by, at } => {
                let other = by.short();
                write!(
                    f,
                    "another node named `{name}` ({other}) was admitted before this one, at {at}, during a network partition"
                )
            }
        }
    }
}

/// The membership that follows from all statements.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verdict {
    pub members: BTreeMap<NodeKey, Admission>,
    /// Former members, and admitted nodes that never became members.
    pub gone: BTreeMap<NodeKey, Gone>,
}

/// All membership statements.
#[derive(Clone, Debug)]
pub struct Trust {
    cluster: ClusterId,
    founder: Admission,
    statements: BTreeMap<StatementId, (Statement, Signed)>,
    admissions: usize,
    /// The cached verdict. `None` after a statement that cannot be applied incrementally.
    verdict: Option<Verdict>,
}

impl Trust {
    /// A cluster whose only member is its founder.
    pub fn new(founding: &Founding) -> Self {
        let founder = Admission {
            cluster: founding.cluster(),
            key: founding.founder,
            name: founding.name.clone(),
            by: founding.founder,
            ticket: String::new(),
            at: founding.at,
            addresses: Vec::new(),
            role: Role::MEMBER,
        };
        Self { cluster: founder.cluster, founder, statements: BTreeMap::new(), admissions: 0, verdict: None }
    }

    /// Adds a statement. Returns false unless it is signed by its author and belongs to this cluster. Each statement is
    /// verified only once.
    pub fn take(&mut self, signatures: &dyn Signatures, signed: &Signed) -> bool {
        let id = id_of(signed);
        if self.statements.contains_key(&id) {
            return true;
        }
        let Some(statement) = self.read(signatures, signed) else { return false };
        self.verdict = match (&statement, self.verdict.take()) {
            (Statement::Admission(admission), Some(verdict)) => self.with(verdict, admission),
            _ => None,
        };
        self.admissions += usize::from(matches!(statement, Statement::Admission(_)));
        self.statements.insert(id, (statement, signed.clone()));
        true
    }

    /// Updates the verdict incrementally for one admission, so that a wave of joins does not take quadratic time. That
    /// is possible if no node was ever removed, the admitting node is a member, and both the key and the name are new.
    fn with(&self, mut verdict: Verdict, new: &Admission) -> Option<Verdict> {
        let nobody_was_removed = self.admissions == self.statements.len() && verdict.gone.is_empty();
        let is_fresh = |known: &Admission| known.key != new.key && known.by != new.key && known.name != new.name;
        let is_plain = nobody_was_removed
            && verdict.members.contains_key(&new.by)
            && is_fresh(&self.founder)
            && self.admissions().all(is_fresh);
        is_plain.then(|| {
            verdict.members.insert(new.key, new.clone());
            verdict
        })
    }

    /// Whether a statement belongs to this cluster and is signed by its author. Known statements are not verified
    /// again.
    pub fn is_signed(&self, signatures: &dyn Signatures, signed: &Signed) -> bool {
        self.statements.contains_key(&id_of(signed)) || self.read(signatures, signed).is_some()
    }

    fn read(&self, signatures: &dyn Signatures, signed: &Signed) -> Option<Statement> {
        if let Ok(admission) = minicbor::decode::<Admission>(&signed.body)
            && admission.cluster == self.cluster
            && signed.is_by(signatures, ADMISSION_DOMAIN, &admission.by)
        {
            return Some(Statement::Admission(admission));
        }
        let removal = minicbor::decode::<Removal>(&signed.body).ok()?;
        let good = removal.cluster == self.cluster && signed.is_by(signatures, REMOVAL_DOMAIN, &removal.by);
        good.then_some(Statement::Removal(removal))
    }

    /// The number of admissions ever made.
    pub fn admissions_made(&self) -> usize {
        self.admissions
    }

    /// All admissions and all removals, in signed form.
    pub fn signed(&self) -> (Vec<Signed>, Vec<Signed>) {
        let of = |wanted: fn(&Statement) -> bool| {
            let all = self.statements.values().filter(move |(statement, _)| wanted(statement));
            all.map(|(_, signed)| signed.clone()).collect()
        };
        (of(|one| matches!(one, Statement::Admission(_))), of(|one| matches!(one, Statement::Removal(_))))
    }

    /// The known admissions by a node, which a removal of that node may list.
    pub fn admissions_by(&self, key: &NodeKey) -> Vec<Admission> {
        self.all_admissions().filter(|admission| admission.by == *key).cloned().collect()
    }

    /// The removals of other nodes that this node has signed.
    pub fn removals_by(&self, key: &NodeKey) -> Vec<Removal> {
        let by = |removal: &&Removal| removal.by == *key && removal.key != *key;
        self.removals().filter(by).cloned().collect()
    }

    /// The content of a known statement.
    pub fn statement(&self, signed: &Signed) -> Option<&Statement> {
        self.statements.get(&id_of(signed)).map(|(statement, _)| statement)
    }

    /// The statements that prove a key's membership status to a node that knows only the founder: those about the key,
    /// and recursively those about the nodes that they depend on.
    pub fn proof(&self, key: &NodeKey) -> Vec<Signed> {
        let mut asked = BTreeSet::from([*key]);
        if let Some(Gone { cause: GoneCause::NameTaken { by, .. }, .. }) = self.judge().gone.get(key) {
            asked.insert(*by);
        }
        let mut open: Vec<NodeKey> = asked.iter().copied().collect();
        let mut proof: BTreeMap<&StatementId, &Signed> = BTreeMap::new();
        while let Some(subject) = open.pop() {
            for (id, (statement, signed)) in self.statements.iter().filter(|(_, (one, _))| one.concerns(&subject)) {
                proof.insert(id, signed);
                open.extend(statement.hangs_on().into_iter().filter(|key| asked.insert(*key)));
            }
        }
        proof.into_values().cloned().collect()
    }

    /// The current verdict, recomputed if necessary.
    pub fn verdict(&mut self) -> &Verdict {
        if self.verdict.is_none() {
            self.verdict = Some(self.judge());
        }
        self.verdict.as_ref().expect("it was just made")
    }

    /// Computes the verdict from scratch.
    fn judge(&self) -> Verdict {
        let removed = self.removed();
        let reached = self.reached(&removed);
        let mut verdict = Verdict::default();
        for (key, admission) in &reached {
            match removed.get(key).and_then(|removals| removals.first()) {
                None => {
                    verdict.members.insert(*key, admission.clone());
                }
                Some(removal) => {
                    let cause = if removal.by == *key {
                        GoneCause::Left(removal.at)
                    } else {
                        GoneCause::Removed { by: removal.by_name.clone(), at: removal.at }
                    };
                    verdict.gone.insert(*key, Gone { name: admission.name.clone(), cause });
                }
            }
        }
        for admission in self.admissions().filter(|admission| !reached.contains_key(&admission.key)) {
            if let Some(admitter) = reached.get(&admission.by) {
                let cause = GoneCause::Unvouched { by: admitter.name.clone() };
                verdict.gone.insert(admission.key, Gone { name: admission.name.clone(), cause });
            }
        }
        settle_names(&mut verdict);
        verdict
    }

    fn all_admissions(&self) -> impl Iterator<Item = &Admission> {
        // A removal repeats the admissions by the removed node that remain valid.
        self.admissions().chain(self.removals().flat_map(|removal| &removal.admissions))
    }

    fn admissions(&self) -> impl Iterator<Item = &Admission> {
        self.statements.values().filter_map(|(statement, _)| match statement {
            Statement::Admission(admission) => Some(admission),
            Statement::Removal(_) => None,
        })
    }

    fn removals(&self) -> impl Iterator<Item = &Removal> {
        self.statements.values().filter_map(|(statement, _)| match statement {
            Statement::Removal(removal) => Some(removal),
            Statement::Admission(_) => None,
        })
    }

    /// Every node that was ever admitted, highest rank first.
    fn by_rank(&self) -> Vec<NodeKey> {
        let mut admitted: BTreeMap<NodeKey, BTreeSet<NodeKey>> = BTreeMap::new();
        for admission in self.admissions() {
            admitted.entry(admission.by).or_default().insert(admission.key);
        }
        let mut ranked = Vec::new();
        let mut known = BTreeSet::from([self.founder.key]);
        let mut rank = known.clone();
        while !rank.is_empty() {
            let by_admission = rank.iter().flat_map(|key| admitted.get(key).into_iter().flatten());
            // Only the removing node vouches for the admissions in a removal, so both nodes must already be ranked.
            let believed = |removal: &&Removal| known.contains(&removal.by) && known.contains(&removal.key);
            let named = self
                .removals()
                .filter(believed)
                .flat_map(|removal| removal.admissions.iter().filter(|one| one.by == removal.key).map(|one| &one.key));
            let next: BTreeSet<NodeKey> =
                by_admission.chain(named).filter(|key| !known.contains(*key)).copied().collect();
            known.extend(&next);
            ranked.extend(std::mem::replace(&mut rank, next));
        }
        ranked
    }

    /// The effective removals, by removed node.
    fn removed(&self) -> BTreeMap<NodeKey, Vec<&Removal>> {
        let mut by_author: BTreeMap<NodeKey, Vec<&Removal>> = BTreeMap::new();
        for removal in self.removals() {
            by_author.entry(removal.by).or_default().push(removal);
        }
        let mut removed: BTreeMap<NodeKey, Vec<&Removal>> = BTreeMap::new();
        if by_author.is_empty() {
            return removed;
        }
        for author in self.by_rank() {
            // A node that left voluntarily was a member until then, so its removals are valid.
            let by_another = |removals: &Vec<&Removal>| removals.iter().any(|removal| removal.by != author);
            if removed.get(&author).is_some_and(by_another) {
                continue;
            }
            for removal in by_author.remove(&author).unwrap_or_default() {
                removed.entry(removal.key).or_default().push(removal);
            }
        }
        removed
    }

    /// The nodes that have a chain of valid admissions to the founder.
    fn reached(&self, removed: &BTreeMap<NodeKey, Vec<&Removal>>) -> BTreeMap<NodeKey, Admission> {
        let mut counting: BTreeMap<NodeKey, Vec<&Admission>> = BTreeMap::new();
        for admission in self.admissions().filter(|admission| !removed.contains_key(&admission.by)) {
            counting.entry(admission.by).or_default().push(admission);
        }
        for (key, removals) in removed {
            let named = removals.iter().flat_map(|removal| &removal.admissions);
            counting.entry(*key).or_default().extend(named.filter(|admission| admission.by == *key));
        }
        let mut reached = BTreeMap::from([(self.founder.key, self.founder.clone())]);
        let mut open = VecDeque::from([self.founder.key]);
        while let Some(admitter) = open.pop_front() {
            let mut admissions = counting.remove(&admitter).unwrap_or_default();
            admissions.sort_by_key(|admission| (admission.key, admission.at, &admission.name));
            for admission in admissions {
                reached.entry(admission.key).or_insert_with(|| {
                    open.push_back(admission.key);
                    admission.clone()
                });
            }
        }
        reached
    }
}

/// Of several members with the same name, keeps the one that was admitted first.
fn settle_names(verdict: &mut Verdict) {
    let mut first: BTreeMap<NodeName, (Wall, NodeKey)> = BTreeMap::new();
    for (key, admission) in &verdict.members {
        let own = (admission.at, *key);
        let stays = first.entry(admission.name.clone()).or_insert(own);
        *stays = own.min(*stays);
    }
    let late = verdict.members.extract_if(.., |key, admission| first[&admission.name].1 != *key);
    for (key, admission) in late {
        let (at, by) = first[&admission.name];
        verdict.gone.insert(key, Gone { name: admission.name, cause: GoneCause::NameTaken { by, at } });
    }
}

fn id_of(signed: &Signed) -> StatementId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(signed.body.len() as u64).to_be_bytes());
    hasher.update(&signed.body);
    hasher.update(&signed.signature);
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests;
