//! The users that tokens may run programs as, none of which may be root. Pure.
//!
//! Only the host that starts a program knows whether a name is an alias of root, so the launch plan lists the users to
//! check. A program outlives the token that deployed it, so a node never forgets such a user.

use std::collections::BTreeSet;

use narun_spec::{Privileges, ServiceSpec};

use crate::access::tokens::Tokens;
use crate::effect::Table;
use crate::out::Out;
use crate::workflows::documents::Workflows;

/// Key prefix of the rows. The user follows, and the value is empty.
const TOKEN_USER: &[u8] = b"token-user/";

/// Every user that a token was allowed, as it was written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TokenUsers(BTreeSet<String>);

impl TokenUsers {
    /// Adds the users that tokens and their workflows name.
    pub(crate) fn update(&mut self, tokens: &Tokens, workflows: &Workflows, out: &mut Out) {
        let deployers = workflows.values().filter_map(|workflow| workflow.file.deployer.as_ref());
        let users = tokens.values().map(|token| &token.run_as).chain(deployers.map(|it| &it.grant.run_as));
        // These two spellings are the administrator's.
        for user in users.flatten().filter(|user| !["root", "0"].contains(&user.as_str())) {
            if self.0.insert(user.clone()) {
                out.put(Table::Meta, &[TOKEN_USER, user.as_bytes()].concat(), Vec::new());
            }
        }
    }

    /// Loads a stored row if it has this prefix.
    pub(crate) fn restore(&mut self, key: &[u8]) {
        self.0.extend(key.strip_prefix(TOKEN_USER).map(|user| String::from_utf8_lossy(user).into_owned()));
    }

    /// Those that a specification names, for its program or its files.
    pub(crate) fn in_spec(&self, spec: &ServiceSpec) -> Vec<String> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let Privileges { user, owners, settings: _ } = spec.privileges();
        user.into_iter().chain(owners).filter(|user| self.0.contains(user)).collect()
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
