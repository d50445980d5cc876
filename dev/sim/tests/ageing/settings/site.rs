//! What administrators do in a day, with the keys and values that the features write.

use super::super::fleet::{Fleet, Member, Removal, Replacement, random_bytes};
use super::super::{DAY, EPOCH};
use super::writer::{AUTHOR, Writer};
use peermon_alert::{AlertRule, Silence};
use peermon_api::statement::{FORGOTTEN, ROSTER, UNDRAIN};
use peermon_model::{NodeId, NodeRefs, Timestamp};
use peermon_settings::{
    DEPARTURE_GRACE, Invitation, Revocation, RootSecret, Statement, admission_request,
};
use peermon_sim::Rng;
use peermon_trust::NodeKey;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::time::Duration;

const SILENCES: &str = "alert/silence/";
pub(super) const DRAINS: &str = "drain/";
const RULES: &str = "alert/rule/";
const TOKENS: &str = "token/";

const NODE_COUNT: usize = 20;
const RULE_COUNT: usize = 50;
const TOKEN_COUNT: usize = 20;
const SILENCES_PER_DAY: u32 = 35;
const DRAINS_PER_DAY: u32 = 2;
/// The share of silences and drains that are removed. The others expire.
const REMOVED_SHARE: f64 = 0.6;
/// The time until a silence or drain is removed. It is less than the time between two silences.
const REMOVAL_DELAY: Duration = Duration::from_mins(30);
/// How long `features/admin` keeps the mark of an undrain.
const UNDRAIN_LIFETIME: Duration = Duration::from_hours(30 * 24);

pub(super) struct Site {
    pub(super) writer: Writer,
    pub(super) fleet: Fleet,
    rng: Rng,
    /// The keys of the rules and of the tokens, oldest first.
    rules: VecDeque<String>,
    tokens: VecDeque<String>,
}

impl Site {
    /// Creates a site that already has all its nodes, rules and tokens.
    pub(super) fn new(seed: u64) -> Site {
        let mut rng = Rng::new(seed);
        let mut site = Site {
            writer: Writer::new(RootSecret::new(&random_bytes(&mut rng))),
            fleet: Fleet::new(&mut rng, NODE_COUNT),
            rng,
            rules: VecDeque::new(),
            tokens: VecDeque::new(),
        };
        let before = EPOCH - DAY;
        for member in site.fleet.members.clone() {
            site.admit(before, &member);
        }
        for _ in 0..RULE_COUNT {
            site.add_rule(before);
        }
        for _ in 0..TOKEN_COUNT {
            site.add_token(before);
        }
        site
    }

    /// Makes the changes of the day that begins at `start`, without merging them.
    pub(super) fn pass_day(&mut self, start: Timestamp) {
        for number in 0..SILENCES_PER_DAY {
            let now = start + DAY * number / SILENCES_PER_DAY;
            let silence = self.silence(now);
            if self.rng.random_bool(REMOVED_SHARE) {
                self.delete(now + REMOVAL_DELAY, silence);
            }
        }
        for number in 0..DRAINS_PER_DAY {
            self.drain(start + DAY * number / DRAINS_PER_DAY);
        }

        let evening = start + Duration::from_hours(20);
        let rule = self.rules.pop_front().expect("there are rules");
        self.delete(evening, rule);
        self.add_rule(evening);

        let token = self.tokens.pop_front().expect("there are tokens");
        self.delete(evening, token);
        self.add_token(evening);

        if let Some(replacement) = self.fleet.pass_day(&mut self.rng) {
            self.replace(evening, &replacement);
        }
    }

    /// Silences a node for a few hours. Returns the key of the silence.
    pub(super) fn silence(&mut self, now: Timestamp) -> String {
        let member = self.any_member();
        let silence = Silence {
            id: self.unique_name(),
            nodes: [member.name.clone()].into(),
            node_ids: refs(&member),
            created: now,
            until: now + self.some_hours(),
            author: "root".into(),
            comment: "maintenance".into(),
            ..Silence::default()
        };
        let key = format!("{SILENCES}{}", silence.id);
        self.set(now, key.clone(), json!(silence), Some(silence.until));
        key
    }

    fn drain(&mut self, now: Timestamp) {
        let member = self.any_member();
        let key = format!("{DRAINS}{}", member.name);
        let until = now + self.some_hours();
        let drain = json!({ "reason": "maintenance", "until": until, "ids": refs(&member) });
        self.set(now, key.clone(), drain, Some(until));

        if self.rng.random_bool(REMOVED_SHARE) {
            let end = now + REMOVAL_DELAY;
            let undrain = (
                format!("{UNDRAIN}{}", member.name),
                Some(json!(end)),
                Some(end + UNDRAIN_LIFETIME),
            );
            self.writer.write(end, vec![(key, None, None), undrain]);
        }
    }

    fn add_rule(&mut self, now: Timestamp) {
        let name = self.unique_name();
        let rule = AlertRule {
            when: format!("queue_depth{{queue=\"{name}\"}} > 100"),
            ..AlertRule::default()
        };
        let key = format!("{RULES}queue-{name}");
        self.set(now, key.clone(), json!(rule), None);
        self.rules.push_back(key);
    }

    fn add_token(&mut self, now: Timestamp) {
        let name = format!("ci-{}", self.unique_name());
        let token = json!({
            "sha256": NodeId(random_bytes(&mut self.rng)).to_string(),
            "name": name,
            "role": "viewer",
            "created_by": "root",
            "created": now,
            "expires": now + DAY * 30,
        });
        let key = format!("{TOKENS}{name}");
        self.set(now, key.clone(), token, Some(now + DAY * 30));
        self.tokens.push_back(key);
    }

    fn replace(&mut self, now: Timestamp, replacement: &Replacement) {
        let old = &replacement.old;
        let new = self.fleet.members[replacement.index].clone();
        let entry = format!("{ROSTER}{}", old.id());
        let end = Some(now + DEPARTURE_GRACE);
        match replacement.removal {
            Removal::Reinstalled => {
                let replaced = json!({ "name": old.name, "zone": "", "replaced_by": new.id() });
                self.set(now, entry, replaced, end);
            }
            Removal::Forgotten => {
                let forgotten = (format!("{FORGOTTEN}{}", old.id()), Some(json!(1)), end);
                self.writer.write(now, vec![forgotten, (entry, None, None)]);
            }
            Removal::Revoked => self.revoke(now, old),
        }
        self.admit(now, &new);
    }

    /// Signs a single-use invitation, its use and its closure, and the entry in the roster.
    fn admit(&mut self, now: Timestamp, member: &Member) {
        let token = NodeKey::from_seed(&random_bytes(&mut self.rng));
        let replica = self.writer.replica();
        let cluster = replica.cluster();
        let invitation = Invitation {
            id: token.id(),
            expires: now + Duration::from_hours(1),
            reusable: false,
            admin: false,
            issuer: self.fleet.members[0].id(),
            labels: Default::default(),
            initial_key: *replica.initial_key().secret(),
        };
        self.writer.sign(now, AUTHOR, Statement::Invite(invitation));
        let detail = format!("{}: member, single-use, valid for 1h", token.id().short());
        self.writer.audit(now, "invite", detail);

        let admission = admission_request(cluster, &token, member.id(), &member.name, cluster);
        self.writer
            .sign(now, &member.name, Statement::Admit(admission));

        let closure = Revocation {
            invitations: [(token.id(), [member.id()].into())].into(),
            ..Revocation::default()
        };
        self.writer.sign(now, AUTHOR, Statement::Revoke(closure));

        let entry = json!({ "name": member.name, "zone": "" });
        self.set(now, format!("{ROSTER}{}", member.id()), entry, None);
    }

    /// Signs a revocation with a new gossip key, and one without it as proof for the node.
    fn revoke(&mut self, now: Timestamp, member: &Member) {
        for key_share in [Some(random_bytes(&mut self.rng)), None] {
            let revocation = Revocation {
                nodes: [(member.id(), member.name.clone())].into(),
                key_share,
                ..Revocation::default()
            };
            self.writer.sign(now, AUTHOR, Statement::Revoke(revocation));
        }
        let detail = format!("{} ({})", member.name, member.id().short());
        self.writer.audit(now, "revoke", detail);
    }

    fn set(&mut self, now: Timestamp, key: String, value: Value, expires: Option<Timestamp>) {
        self.writer.write(now, vec![(key, Some(value), expires)]);
    }

    fn delete(&mut self, now: Timestamp, key: String) {
        self.writer.write(now, vec![(key, None, None)]);
    }

    fn any_member(&mut self) -> Member {
        self.fleet.members[self.rng.below(NODE_COUNT)].clone()
    }

    fn some_hours(&mut self) -> Duration {
        Duration::from_hours(1 + self.rng.below(8) as u64)
    }

    fn unique_name(&mut self) -> String {
        format!("{:08x}", self.rng.next_u64() as u32)
    }
}

fn refs(member: &Member) -> NodeRefs {
    NodeRefs::from_iter([(member.name.clone(), member.id())])
}
