use super::support::*;
use peermon_access::api::WhoAmI;
use peermon_api::*;
use peermon_testbed::until;

fn claim(terms: ClaimTerms) -> ClaimRequest {
    ClaimRequest {
        node: Some("node-1".into()),
        number: None,
        claim: terms,
    }
}

fn renewal(number: u16, terms: ClaimTerms) -> ClaimRequest {
    ClaimRequest {
        node: None,
        number: Some(number),
        claim: terms,
    }
}

fn terms(resource: &str, amount: f64) -> ClaimTerms {
    serde_json::from_value(serde_json::json!({ resource: amount, "seconds": 600 })).unwrap()
}

#[test]
#[ignore = "system: needs network namespaces"]
fn roles_follow_peer_credentials() {
    with_cluster(1, "api.admin_group = 'daemon'", |cluster| {
        let daemon = &cluster.daemons[0];
        let group = run(std::process::Command::new("id").args(["-g", "daemon"]))?.parse()?;
        for (id, name, role) in [
            (0, "root", Role::Admin),
            (group, "daemon", Role::Admin),
            (NOBODY, "nobody", Role::User),
            (STRANGER, "54321", Role::User),
        ] {
            let caller = as_user(id, || daemon.client().call(&WhoAmI {}))?;
            assert_eq!((caller.identity.as_str(), caller.role), (name, role));
        }
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn only_the_owner_or_an_admin_changes_a_claim() {
    with_cluster(2, "", |cluster| {
        let daemon = &cluster.daemons[0];
        until("both nodes are eligible", || {
            Ok(cluster.eligible_nodes(0).is_ok_and(|n| n.len() == 2))
        })?;
        let small = terms("cpus", 0.5);
        let named = as_user(NOBODY, || daemon.client().call(&claim(small)))?;
        let chosen = as_user(NOBODY, || daemon.client().call(&ChooseRequest::default()))?;
        assert_eq!(peermon(daemon, "claims")?.matches("nobody").count(), 2);

        for (number, canceller) in [(named.number, 0), (chosen.claims[0].number, NOBODY)] {
            let renew = renewal(number, small);
            let cancel = CancelClaim { number };
            let attempts = || [daemon.client().call(&renew), daemon.client().call(&cancel)];
            for result in as_user(STRANGER, attempts) {
                assert!(matches!(result, Err(Error::Forbidden(m)) if m.contains("nobody")));
            }
            assert_eq!(daemon.client().call(&renew)?.owner.unwrap(), "nobody");
            as_user(canceller, || daemon.client().call(&cancel))?;
        }
        assert_eq!(daemon.client().call(&ListClaims {})?, []);
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn one_user_cannot_claim_everything() {
    with_cluster(1, "", |cluster| {
        let daemon = &cluster.daemons[0];
        until("the node is eligible", || {
            Ok(cluster.eligible_nodes(0).is_ok_and(|n| n.len() == 1))
        })?;
        let FactValue::Number(cpus) =
            daemon.client().call(&GetNode::new("node-1"))?.facts["cpu.threads"]
        else {
            panic!("cpu.threads is not a number");
        };
        let whole_node = claim(terms("cpus", cpus));
        let tiny = claim(terms("mem", 1e6));

        as_user(NOBODY, || {
            let client = daemon.client();
            let number = client.call(&whole_node)?.number;
            for huge in [terms("cpus", 8e3), terms("mem", 1e15), terms("gpus", 1e3)] {
                let choose = ChooseRequest {
                    claim: huge,
                    ..ChooseRequest::default()
                };
                assert!(matches!(client.call(&choose), Err(Error::TooMany(_))));
                for request in [claim(huge), renewal(number, huge)] {
                    assert!(matches!(client.call(&request), Err(Error::TooMany(_))));
                }
            }

            // The quota applies to the sum, and cancelling does not make room in the gossip table.
            client.call(&whole_node)?;
            assert!(matches!(client.call(&whole_node), Err(Error::TooMany(_))));
            for _ in 2..100 {
                let number = client.call(&tiny)?.number;
                client.call(&CancelClaim { number })?;
            }
            assert!(matches!(client.call(&tiny), Err(Error::TooMany(m)) if m.contains("may have")));
            anyhow::Ok(())
        })?;

        as_user(STRANGER, || daemon.client().call(&whole_node))?;
        daemon.client().call(&claim(terms("cpus", 8e3)))?;
        Ok(())
    });
}
