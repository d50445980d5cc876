//! DNS queries, and the key files for dynamic updates.

use crate::gossip::TABLE;
use crate::{Target, text, texts};
use peermon_api::{BestNode, BestQuery, BestResponse, ClusterTable, Error, NodeView, NodesQuery};
use peermon_dns::{Responder, Transport, Zone};
use peermon_model::Instant;
use std::sync::Arc;

pub(crate) const QUERY: Target = Target {
    name: "dns-query",
    run: |input| {
        let zone = Zone::new("cluster.test").expect("a valid name");
        let mut responder = Responder::new(zone, Arc::new(Table), Arc::default());
        responder.truncated_response(input);
        responder.respond(input, Transport::Tcp, Instant::ZERO, 1);
        let response = responder.respond(input, Transport::Udp, Instant::ZERO, 1)?;
        let is_format_error = response[3] & 15 == 1;
        (!is_format_error).then_some(())
    },
    seeds: || {
        let a = 1;
        let soa = 6;
        let txt = 16;
        let srv = 33;
        let queries = [
            ("best.", a),
            ("n1.", txt),
            ("", soa),
            ("_ssh._tcp.best.", srv),
        ];
        queries.map(|(name, kind)| query(name, kind)).into()
    },
};

pub(crate) const TSIG_KEY: Target = Target {
    name: "tsig-key",
    run: |input| peermon_dns::ddns::Key::parse(text(input)?).ok().map(drop),
    seeds: || {
        let secret = "AAAA".repeat(11);
        texts(&[&format!(
            "# comment\nkey \"k\" {{ algorithm hmac-sha256; /* x */ secret \"{secret}\"; }};"
        )])
    },
};

/// Encodes a question with an EDNS record.
fn query(prefix: &str, kind: u8) -> Vec<u8> {
    let mut bytes = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    for label in format!("{prefix}cluster.test.").split('.') {
        bytes.push(label.len() as u8);
        bytes.extend(label.bytes());
    }
    bytes.extend([0, kind, 0, 1]);
    bytes.extend([0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    bytes
}

/// Serves what the DNS server reads: the nodes, all of which are equally good.
struct Table;

impl ClusterTable for Table {
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        Ok(peermon_api::list_nodes(&TABLE, query, TABLE.taken))
    }

    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error> {
        let nodes = self.nodes(&NodesQuery::default())?.into_iter();
        let best = nodes.take(query.n).map(|node| BestNode {
            name: node.name,
            id: node.id,
            address: String::new(),
            score: 1.0,
            busy: false,
            drawback: None,
            reasons: Vec::new(),
            age_seconds: 0.0,
        });
        Ok(BestResponse {
            best: best.collect(),
            ..BestResponse::default()
        })
    }
}
