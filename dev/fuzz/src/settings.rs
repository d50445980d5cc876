//! Settings entries and invitation tokens.

use crate::{Target, text};
use data_encoding::Specification;
use peermon_model::Timestamp;
use peermon_settings::{
    AdminKey, Appointment, Body, Invitation, Replica, Revocation, RootSecret, SignedEntry,
    Statement, Token, admission_request,
};
use peermon_trust::{NodeKey, digest64};

/// One entry per line: a digit that chooses the key to sign it with, then its body.
pub(crate) const ENTRY: Target = Target {
    name: "settings-entry",
    run: |input| {
        let root = root();
        let mut replica = Replica::new(root.cluster(), root.initial_key());
        replica.merge(postcard::from_bytes(input).unwrap_or_default());

        for line in input.split(|byte| *byte == b'\n') {
            let (signer, body) = line.split_first()?;
            let body: Body = serde_json::from_slice(body).ok()?;
            let own_key = (signer % 4 > 0).then(|| key(signer % 4));
            let key = own_key.as_ref().unwrap_or(root.key());
            replica.merge(vec![SignedEntry::new(root.cluster(), key, &body)]);
        }

        replica.gossip_key();
        replica.set("k".into(), None, None, Timestamp(0)).ok();
        replica.kept(&[key(2).id()].into(), &[].into(), Timestamp(0));
        let garbage = replica.garbage(Some(Timestamp(0)));
        replica.compaction(replica.horizon(), &garbage, Timestamp(0));
        replica
            .next_position(key(2).id(), key(3).id(), Timestamp(0))
            .ok();
        let mut copy = Replica::new(root.cluster(), root.initial_key());
        copy.merge(replica.missing_from(copy.summary()));
        (replica.bodies().count() > 0).then_some(())
    },
    seeds: || {
        let invitation = Invitation {
            id: key(1).id(),
            expires: Timestamp(9),
            reusable: false,
            admin: true,
            issuer: root().cluster(),
            labels: Default::default(),
            initial_key: *root().initial_key().secret(),
        };
        let set = Statement::Set {
            key: "k".into(),
            version: 1,
            value: Some("[1]".into()),
            expires: None,
            replaces: [].into(),
        };
        let revocation = Revocation {
            nodes: [(key(2).id(), "n2".into())].into(),
            ..Revocation::default()
        };
        let cluster = root().cluster();
        let admission = admission_request(cluster, &key(1), key(2).id(), "a", cluster);
        let appointment = Appointment {
            key: key(3).id(),
            name: "ada".into(),
            rank: 1,
        };
        let lines = [
            (0, Statement::Invite(invitation)),
            (0, Statement::Admit(admission)),
            (0, Statement::Appoint(appointment)),
            (2, set),
            (0, Statement::Revoke(revocation)),
        ]
        .map(|(signer, statement)| {
            let body = Body::new("a".into(), Timestamp(1), statement);
            format!("{signer}{}", serde_json::json!(body))
        });
        vec![lines[..4].join("\n").into(), lines.join("\n").into()]
    },
};

pub(crate) const TOKEN: Target = Target {
    name: "invitation-token",
    run: |input| {
        // The input is tried as a token, and then as the content of one with a valid checksum.
        text(input).map(str::parse::<Token>);
        text(input).map(str::parse::<AdminKey>);
        let mut base32 = Specification::new();
        base32.symbols.push_str("0123456789abcdefghjkmnpqrstvwxyz");
        let bytes = [input, &digest64(input).to_le_bytes()[..4]].concat();
        let text = format!("pm1-{}", base32.encoding().ok()?.encode(&bytes));

        let token: Token = text.parse().ok()?;
        assert!(token.to_string().parse::<Token>().is_ok());
        Some(())
    },
    seeds: || vec![[&[1; 64][..], &[4; 7], &[6; 19]].concat()],
};

fn root() -> RootSecret {
    RootSecret::new(&[0; 32])
}

fn key(seed: u8) -> NodeKey {
    NodeKey::from_seed(&[seed; 32])
}
