//! Detects a firewall of the host that would drop the traffic of instances. Shell.
//!
//! A packet must pass every nftables table, so narun's table cannot override another. narun does not edit the tables of
//! other programs; it reports them. Rules of `iptables-legacy` are not visible here.

use narun_core::network::LINK_PREFIX;

use super::kernel::nftables::{Chain, Netfilter};

/// firewalld ends its chains with a rule that rejects, instead of setting a policy.
const FIREWALLD: &str = "firewalld";

/// One line for each chain that drops packets by default, unless a rule of its table mentions narun's links.
pub(super) fn warnings() -> Vec<String> {
    let Ok(mut netfilter) = Netfilter::open() else { return Vec::new() };
    let mut warnings = Vec::new();
    for chain in netfilter.filter_chains().unwrap_or_default() {
        let affected = match chain.hook {
            libc::NF_INET_FORWARD => "outbound connections and published ports",
            libc::NF_INET_LOCAL_IN => "connections to other services by name",
            _ => continue,
        };
        let Chain { table, name, .. } = &chain;
        if (chain.drops_by_default || table == FIREWALLD) && netfilter.mentions(&chain, LINK_PREFIX) == Ok(false) {
            warnings.push(format!(
                "{affected}, which the host's firewall drops by default (table `{table}`, chain `{name}`); allow \
                 traffic of the interfaces `{LINK_PREFIX}*` there"
            ));
        }
    }
    warnings
}
