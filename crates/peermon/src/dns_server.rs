//! Starts the DNS frontend.

use crate::listeners::{RunningDns, StartDns};
use peermon_agent::Daemon;
use peermon_agent::config::Dns;
use peermon_services::Catalogue;
use peermon_services::api::{ListServices, ServiceInstance};
use std::sync::{Arc, OnceLock};

/// Returns the function that starts the server.
pub(crate) fn starter(daemon: &Daemon, options: Dns) -> StartDns {
    let config = peermon_dns::Config {
        listen: options.listen,
        zone: options.zone,
        ttl: u32::try_from(options.ttl.as_secs()).unwrap_or(u32::MAX),
        answers: options.answers,
        name_servers: options.name_servers,
        allow: options.allow,
        rate_max: options.rate_max,
    };
    let service = daemon.service();
    let services = service_lookup(daemon);

    let counters = Arc::<OnceLock<Arc<peermon_dns::Counters>>>::default();
    let shown = Arc::clone(&counters);
    daemon.register_counters(move || {
        let counts = shown.get().into_iter().flat_map(|c| c.iter());
        counts.map(|(name, n)| (name.to_string(), n)).collect()
    });

    Box::new(move || {
        let services = Some(Arc::clone(&services));
        let thread = peermon_agent::Executor::start("dns")?;
        let server =
            peermon_dns::Server::start(&config, service.clone(), services, thread.handle())?;
        counters.set(server.counters()).ok();
        let addresses = server.addresses().iter();
        Ok(RunningDns {
            urls: addresses
                .map(|address| format!("dns://{address}"))
                .collect(),
            _server: Box::new((server, thread)),
        })
    })
}

/// Returns the source of the DNS records of services.
fn service_lookup(daemon: &Daemon) -> peermon_dns::ServiceLookup {
    let runtime = daemon.runtime();
    let _entered = runtime.enter();
    let catalogue = Catalogue::follow(&daemon.context());
    Arc::new(move |name: &str| {
        let instances = catalogue.instances(&ListServices {
            name: Some(name.into()),
            healthy: true,
            ..ListServices::default()
        });
        let target = |instance: ServiceInstance| peermon_dns::ServiceTarget {
            node_id: instance.node_id,
            port: instance.service.port,
        };
        instances.into_iter().map(target).collect()
    })
}
