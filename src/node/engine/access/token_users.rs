//! The users that tokens may run programs as, none of which may be root, and their [teams](narun_core::teams). Pure.
//!
//! Only the host that starts a program knows whether a name is an alias of root, so the launch plan lists the users to
//! check. A program outlives the token that deployed it, so a node never forgets such a user or team.
//!
//! A revision records the last team that has changed its service, for nodes that join later.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use narun_core::ids::BlobHash;
use narun_core::teams::Teams;
use narun_crdt::access::{Grant, Named, Right, Token};
use narun_crdt::revision::Team;
use narun_spec::traffic::Connect;
use narun_spec::{Privileges, ServiceSpec};

use crate::effect::Table;
use crate::out::Out;
use crate::services::Rev;
use crate::traffic::connect::address;
use crate::{ClusterState, EngineConfig};

/// Key prefix of the rows. The user follows, and the value is empty.
const TOKEN_USER: &[u8] = b"token-user/";

/// Key prefix of the rows whose key ends with an encoded team.
const TOKEN_TEAM: &[u8] = b"token-team/";

/// Every user that a token was allowed, as it was written, and every team.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TokenUsers {
    users: BTreeSet<String>,
    /// Each with its ID, and as a grant.
    teams: BTreeMap<Team, (u64, Grant)>,
    /// The addresses of `connect` that this node serves, each with the teams of its target.
    targets: BTreeMap<Ipv4Addr, BTreeSet<u64>>,
}

impl TokenUsers {
    /// Adds the users and teams of some grants.
    pub(crate) fn update(&mut self, grants: Vec<Grant>, out: &mut Out) {
        // These two spellings are the administrator's.
        for user in grants.iter().flat_map(|it| &it.run_as).filter(|user| !["root", "0"].contains(&user.as_str())) {
            if self.users.insert(user.clone()) {
                out.put(Table::Meta, &[TOKEN_USER, user.as_bytes()].concat(), Vec::new());
            }
        }
        for team in grants.iter().filter_map(Team::of) {
            if let Entry::Vacant(entry) = self.teams.entry(team.clone()) {
                out.put(Table::Meta, &[TOKEN_TEAM, &team.encode()].concat(), Vec::new());
                entry.insert(known(&team));
            }
        }
    }

    /// The teams that could have deployed a revision.
    pub(crate) fn teams_of(&self, Rev { spec, revision, .. }: &Rev, config: &EngineConfig) -> Teams {
        let recorded = revision.team.as_ref().map(known);
        if spec.confinement.user.is_none() || (self.teams.is_empty() && recorded.is_none()) {
            return Teams::default();
        }
        let (name, privileges) = (spec.name.as_str(), spec.privileges());
        // A build does not know the app of its part.
        let apps = name.match_indices('-').map(|(at, _)| &name[..at]).filter(|_| spec.is_build());
        let names: Vec<&str> = apps.chain(revision.app.as_ref().map(|of| of.app.as_str())).chain([name]).collect();
        let could_deploy = |grant: &Grant| {
            super::lack(grant, &privileges).is_none() && names.iter().any(|name| grant.covers(Named::Other, name))
        };
        let ids = self.teams.values().chain(&recorded).filter(|(_, grant)| could_deploy(grant)).map(|(id, _)| *id);
        match ids.collect::<BTreeSet<u64>>() {
            ids if ids.is_empty() => Teams::default(),
            ids => {
                // A submitted job cannot have `connect`, but may use that of its team's services.
                let own = self.targets.iter().filter(|(_, others)| ids.is_subset(others)).map(|(address, _)| *address);
                let connects = spec.traffic.connect.iter().map(address).chain(own).collect();
                Teams { ids, is_on_host: !spec.wants_own_network(), connect_port: config.proxy.connect_port, connects }
            }
        }
    }

    /// Loads a stored row if it has this prefix.
    pub(crate) fn restore(&mut self, key: &[u8]) {
        self.users.extend(key.strip_prefix(TOKEN_USER).map(|user| String::from_utf8_lossy(user).into_owned()));
        let team = key.strip_prefix(TOKEN_TEAM).and_then(|team| minicbor::decode::<Team>(team).ok());
        self.teams.extend(team.map(|team| (team.clone(), known(&team))));
    }

    /// Those that a specification names, for its program or its files.
    pub(crate) fn in_spec(&self, spec: &ServiceSpec) -> Vec<String> {
        if self.users.is_empty() {
            return Vec::new();
        }
        let Privileges { user, owners, settings: _ } = spec.privileges();
        user.into_iter().chain(owners).filter(|user| self.users.contains(user)).collect()
    }
}

/// The ID of a team, and a grant with its rights.
fn known(team: &Team) -> (u64, Grant) {
    let id = BlobHash::of(&team.encode()).0.first_chunk().copied().map_or(0, u64::from_le_bytes);
    (id, Grant { scope: team.scope.clone(), run_as: team.run_as.clone(), ..Grant::of(Right::Operate) })
}

impl ClusterState {
    /// Notes the teams of the services that this node's programs connect to.
    pub(crate) fn note_teams_of_targets(&mut self) {
        let users = &self.config.token_users;
        let teams = |it: &Connect| {
            Some((address(it), users.teams_of(&self.services.get(&it.service)?.current, &self.config).ids))
        };
        let targets = self.connects_here().filter(|_| !users.teams.is_empty()).filter_map(teams).collect();
        self.config.token_users.targets = targets;
    }

    /// The grants of all tokens and rules, and of the deployers of workflows.
    pub(crate) fn all_grants(&self) -> Vec<Grant> {
        let deployers = self.workflows.values().filter_map(|workflow| workflow.file.deployer.as_ref());
        let lasting = deployers.map(|it| &it.grant).chain(self.token_rules.values().map(|rule| &rule.grant));
        self.tokens.values().map(Token::grant).chain(lasting.cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use narun_crdt::access::{Grant, Right};
    use narun_crdt::ticket::ticket_id;

    use crate::input::{NewToken, Request};
    use crate::tests::Node;

    #[test]
    fn a_user_is_checked_even_after_its_token_is_gone() {
        let mut node = Node::founder();
        let grant = Grant { run_as: ["toor".to_owned()].into(), ..Grant::of(Right::Operate) };
        let new = NewToken { holder: "ci".into(), grant, rule: None, ttl: Duration::from_secs(60), secret: [1; 32] };
        node.request(Request::CreateToken(Box::new(new))).unwrap();
        node.request(Request::RevokeToken { id: ticket_id(&[1; 32]) }).unwrap();
        let node = Node::start(1, None, node.stored, node.now.mono.0);
        for (user, checked) in [("toor", vec!["toor"]), ("root", vec![]), ("other", vec![])] {
            let spec = narun_spec::ServiceSpec::parse(&format!("{{name: web, tag: v1, user: {user}}}")).unwrap();
            assert_eq!(node.engine.cluster.config.token_users.in_spec(&spec), checked);
        }
    }
}
