//! Discovery from DNS records.

use super::{Group, Refresh};
use crate::definition::scrape_config::{DnsConfig, RecordKind};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{Resolver, TokioResolver};
use peermon_model::Labels;
use std::net::SocketAddr;

pub(super) fn check(config: &DnsConfig) -> Result<String, DefinitionError> {
    if config.names.is_empty() {
        return Err(Invalid("`names` is empty".into()));
    }
    if config.record != RecordKind::Srv && config.port.is_none() {
        return Err(Invalid("only SRV records have a port; set `port`".into()));
    }
    for name in &config.names {
        Name::from_str_relaxed(name).map_err(|error| {
            DefinitionError::part(format!("invalid name \"{name:.80}\""), error)
        })?;
    }
    Ok(format!("{:?}", (&config.names, config.record, config.port)))
}

pub(super) async fn refresh(config: &DnsConfig) -> Refresh {
    let resolver = match resolver(config.nameserver) {
        Ok(resolver) => resolver,
        Err(error) => return Refresh::failed(RunError::context("cannot use DNS", error)),
    };
    let record = match config.record {
        RecordKind::Srv => RecordType::SRV,
        RecordKind::A => RecordType::A,
        RecordKind::Aaaa => RecordType::AAAA,
        RecordKind::Mx => RecordType::MX,
        RecordKind::Ns => RecordType::NS,
    };

    let mut refresh = Refresh::default();
    let lookups = config
        .names
        .iter()
        .map(|name| Name::from_str_relaxed(name).expect("the names have been checked"))
        .map(|name| resolver.lookup(name, record));
    for (name, result) in config
        .names
        .iter()
        .zip(futures_util::future::join_all(lookups).await)
    {
        match result {
            Ok(found) => {
                let records = found
                    .answers()
                    .iter()
                    .filter(|one| one.record_type() == record);
                let port = config.port.unwrap_or_default();
                let mut groups =
                    Vec::from_iter(records.filter_map(|one| group(name, &one.data, port)));
                // Servers rotate their answers.
                groups.sort_by(|a, b| a.targets.cmp(&b.targets));
                if let Err(error) = refresh.groups.extend(groups) {
                    refresh
                        .failures
                        .push((origin(name), RunError::context(name, error)));
                }
            }
            // The server has said that there are none.
            Err(error) if error.is_no_records_found() => {}
            Err(error) => {
                let error = RunError::context(format!("cannot look up {name}"), error);
                refresh.failures.push((origin(name), error));
            }
        }
    }

    refresh
}

fn resolver(server: Option<SocketAddr>) -> Result<TokioResolver, NetError> {
    let mut builder = match server {
        Some(address) => {
            let mut server = NameServerConfig::udp_and_tcp(address.ip());
            server
                .connections
                .iter_mut()
                .for_each(|one| one.port = address.port());
            let config = ResolverConfig::from_name_servers(vec![server]);
            Resolver::builder_with_config(config, TokioRuntimeProvider::default())
        }
        None => Resolver::builder_tokio()?,
    };
    builder.options_mut().use_hosts_file = ResolveHosts::Never;
    builder.build()
}

/// No such text starts with another.
fn origin(name: &str) -> String {
    format!("{name}/")
}

fn group(name: &str, data: &RData, port: u16) -> Option<Group> {
    let mut labels = Labels::from([("__meta_dns_name".into(), name.into())]);
    let mut named = |label: &str, host: &Name, port: u16| {
        labels.insert(
            format!("__meta_dns_{label}_record_target"),
            host.to_string(),
        );
        format!("{}:{port}", host.to_string().trim_end_matches('.'))
    };
    let address = match data {
        RData::SRV(service) => {
            let address = named("srv", &service.target, service.port);
            labels.insert(
                "__meta_dns_srv_record_port".into(),
                service.port.to_string(),
            );
            address
        }
        RData::MX(mail) => named("mx", &mail.exchange, port),
        RData::NS(server) => named("ns", &server.0, port),
        other => SocketAddr::new(other.ip_addr()?, port).to_string(),
    };
    Some(Group {
        origin: origin(name),
        targets: vec![address],
        labels: labels.into(),
        is_trusted: false,
    })
}
