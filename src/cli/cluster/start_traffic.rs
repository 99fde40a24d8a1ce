//! The options of `narun start` and `narun join` for the node's proxy. Wiring.

use clap::Args;

use narun_core::cidr::Cidr;
use narun_node::config::ProxyOptions;
use narun_spec::{CONNECTIONS_MAX, NodeFile};

use super::start::answer_at;
use crate::console::failure::Failure;

#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Traffic")]
pub(super) struct Ingress {
    /// Serve the cluster's routes on ports 80 and 443 [default: the previous value, initially false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ingress: Option<bool>,
    /// Address to serve routes on over plain HTTP, such as 0.0.0.0:8080, or `off`; port 0 selects a free port
    #[arg(long, value_name = "ADDR")]
    ingress_http: Option<String>,
    /// Address to serve routes on over TLS, such as 0.0.0.0:8443, or `off`; port 0 selects a free port
    #[arg(long, value_name = "ADDR")]
    ingress_https: Option<String>,
    /// Address or network of a load balancer whose forwarded headers and PROXY protocol are trusted, or `off`; can be
    /// repeated [default: the previous value, initially off]
    #[arg(long, value_name = "ADDR")]
    ingress_trust: Vec<String>,
    /// Maximum number of client connections [default: the previous value, initially 20000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX as i64))]
    ingress_connections: Option<u32>,
    /// TCP port for traffic from the proxies of other nodes [default: the previous value, initially the port of
    /// --listen plus 2]
    #[arg(long, value_name = "PORT")]
    tunnel_port: Option<u16>,
}

impl Ingress {
    /// The options, which override the configuration file.
    pub(super) fn options(self, file: &NodeFile) -> Result<ProxyOptions, Failure> {
        // `--ingress=false` also overrides the addresses in the file.
        let is_off = self.ingress == Some(false);
        let address = |option, given: Option<String>, configured: &Option<String>| {
            given.as_ref().or(configured.as_ref().filter(|_| !is_off)).map(|text| answer_at(option, text)).transpose()
        };
        let trusted = if self.ingress_trust.is_empty() { &file.ingress_trust } else { &self.ingress_trust };
        let network = |text: &String| {
            text.parse().map(Cidr::network).map_err(|wrong| Failure::usage(format!("`--ingress-trust`: {wrong}")))
        };
        Ok(ProxyOptions {
            ingress: self.ingress.or(file.ingress),
            http: address("--ingress-http", self.ingress_http, &file.ingress_http)?,
            https: address("--ingress-https", self.ingress_https, &file.ingress_https)?,
            trusted: match &trusted[..] {
                [] => None,
                [off] if off.eq_ignore_ascii_case("off") => Some(Vec::new()),
                networks => Some(networks.iter().map(network).collect::<Result<_, _>>()?),
            },
            connections_max: self.ingress_connections.or(file.ingress_connections),
            tunnel_port: self.tunnel_port.or(file.tunnel_port),
        })
    }
}

#[cfg(test)]
mod tests {
    use narun_node::config::Dns;

    use super::*;

    #[test]
    fn options_override_the_configuration() {
        let text = "ingress_http: 0.0.0.0:8080\ningress_trust: [10.0.0.0/8]\ningress_connections: 5\ntunnel_port: 9000";
        let file = NodeFile::parse(text).unwrap();
        let options = Ingress { tunnel_port: Some(9001), ..Ingress::default() }.options(&file).unwrap();
        assert_eq!(options.http, Some(Dns::At("0.0.0.0:8080".parse().unwrap())));
        assert_eq!(options.trusted, Some(vec![([10, 0, 0, 0].into(), 8)]));
        assert_eq!((options.connections_max, options.tunnel_port), (Some(5), Some(9001)));

        let off = Ingress { ingress: Some(false), ingress_trust: vec!["OFF".into()], ..Ingress::default() };
        let options = off.options(&file).unwrap();
        assert_eq!((options.http, options.trusted), (None, Some(Vec::new())));
        let wrong = Ingress { ingress_trust: vec!["lb.example.com".into()], ..Ingress::default() };
        assert!(wrong.options(&file).unwrap_err().text().contains("`--ingress-trust`"));
    }
}
