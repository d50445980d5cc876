//! Conversions from model types to API types.

use crate::{
    ClaimView, Error, FactDefinition, FactValue, NodeView, NodesQuery, NoticeView, State,
    ZoneTotals, ZoneView,
};
use peermon_model::facts::FactKind;
use peermon_model::{
    ClaimEntry, Instant, MemberState, NodeEntry, Notice, Snapshot, Value, ZoneEntry, ZoneSummary,
};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the nodes that match the `state` and `all` fields of `query`, sorted by name and ID.
///
/// Listen-only nodes are excluded. The caller must apply the `conditions` and `order` expressions.
pub fn select_nodes<'a>(snapshot: &'a Snapshot, query: &NodesQuery) -> Vec<&'a NodeEntry> {
    let include = |n: &&NodeEntry| {
        (query.all || !n.hidden)
            && !n.record.listen_only
            && query.state.is_none_or(|s| s == State::from(n.state))
    };
    let mut nodes: Vec<&NodeEntry> = snapshot.nodes.iter().filter(include).collect();
    nodes.sort_by(|a, b| (&a.record.name, a.record.id).cmp(&(&b.record.name, b.record.id)));
    nodes
}

/// Returns views of the nodes from [`select_nodes`], with ages computed at `now`.
pub fn list_nodes(snapshot: &Snapshot, query: &NodesQuery, now: Instant) -> Vec<NodeView> {
    select_nodes(snapshot, query)
        .into_iter()
        .map(|n| NodeView::from_entry(n, snapshot, now))
        .collect()
}

/// Looks up a node by name, full ID, or an ID prefix of at least 4 digits.
///
/// # Errors
///
/// Returns [`Error::NotFound`] if no node matches, or [`Error::Ambiguous`] if several do.
pub fn find_node<'a>(snapshot: &'a Snapshot, text: &str) -> Result<&'a NodeEntry, Error> {
    let truncate = |t: &str| t.chars().take(80).collect::<String>();
    let mut found = snapshot.matching(text);

    // A reinstalled machine gets a new ID while its old entry remains for a day. Prefer the live
    // one.
    if found.len() > 1 && found.iter().all(|n| n.record.name.as_str() == text) {
        let is_present = |n: &&NodeEntry| !n.state.is_gone();
        let present: Vec<_> = found.iter().copied().filter(is_present).collect();
        if present.len() == 1 {
            found = present;
        }
    }

    match found[..] {
        [node] => Ok(node),
        [] => Err(Error::NotFound(format!(
            "no node matches {:?}; run `peermon nodes --all` to list names and IDs",
            truncate(text)
        ))),
        _ => {
            let ids: Vec<_> = found.iter().take(10).map(|n| n.record.id.short()).collect();
            let more = if found.len() > ids.len() { ", ..." } else { "" };
            Err(Error::Ambiguous(format!(
                "{} nodes match {:?}: {}{more}; select one by its ID prefix",
                found.len(),
                truncate(text),
                ids.join(", ")
            )))
        }
    }
}

/// Returns all zones: the local zone first, then the others by name.
pub fn zones(snapshot: &Snapshot, now: Instant) -> Vec<ZoneView> {
    let elapsed = now - snapshot.taken;
    let up = |n: &&NodeEntry| {
        matches!(
            n.state,
            MemberState::Alive | MemberState::Suspect | MemberState::Stale
        )
    };
    let view = |z: &ZoneEntry| ZoneView {
        name: z.name.to_string(),
        this: z.is_local,
        stale: z.stale,
        age_seconds: z.age.map(|a| (a + elapsed).as_secs_f64()),
        period_seconds: z.period.as_secs_f64(),
        partial: z.partial,
        nodes: snapshot
            .nodes
            .iter()
            .filter(up)
            .filter(|n| n.record.zone == z.name && !n.record.listen_only)
            .count(),
        relays: z
            .relays
            .iter()
            .filter_map(|id| Some(snapshot.node(id)?.record.name.to_string()))
            .collect(),
        totals: zone_summary(snapshot, z).map(|s| ZoneTotals {
            up: s.up,
            down: s.down,
            threads: s.threads,
            gpus: s.gpus,
            mem_total: s.mem_total,
            mem_available: s.mem_available,
            cpu_busy: s.cpu_busy,
        }),
    };
    let lost = lost_zones(snapshot);
    let mut views = Vec::from_iter(snapshot.zones.iter().chain(&lost).map(view));
    views.sort_by(|a, b| (!a.this, &a.name).cmp(&(!b.this, &b.name)));
    views
}

/// Returns the zones that gossip has dropped, but whose members are still listed.
fn lost_zones(snapshot: &Snapshot) -> Vec<ZoneEntry> {
    let known = BTreeSet::from_iter(snapshot.zones.iter().map(|zone| &zone.name));
    let mut lost = BTreeMap::<_, Vec<_>>::new();
    for node in snapshot.nodes.iter().filter(|node| !node.state.is_live()) {
        if !node.hidden && !node.record.listen_only && !known.contains(&node.record.zone) {
            lost.entry(&node.record.zone).or_default().push(node);
        }
    }

    let entries = lost.into_iter().map(|(name, members)| ZoneEntry {
        name: name.clone(),
        is_local: false,
        stale: true,
        age: None,
        period: members[0].period,
        partial: false,
        relays: Vec::new(),
        summary: Some(ZoneSummary::from_nodes(&members)),
    });
    entries.collect()
}

/// Returns a zone's totals. Summaries are gossiped only when there are several zones, so the local
/// zone's is computed from the node table.
fn zone_summary(snapshot: &Snapshot, zone: &ZoneEntry) -> Option<ZoneSummary> {
    if !zone.is_local {
        return zone.summary;
    }
    let members: Vec<_> = snapshot
        .nodes
        .iter()
        .filter(|node| node.record.zone == zone.name && !node.record.listen_only)
        .collect();
    Some(ZoneSummary::from_nodes(&members))
}

impl NodeView {
    /// Builds a view of `entry` at `now`. Non-finite numbers are omitted because JSON cannot
    /// represent them.
    pub fn from_entry(entry: &NodeEntry, snapshot: &Snapshot, now: Instant) -> NodeView {
        let record = &entry.record;
        let facts = record
            .facts
            .iter()
            .filter(|f| f.value.number().is_none_or(f64::is_finite));
        let vitals = record
            .vitals(&entry.vitals)
            .filter(|(_, _, value)| value.is_finite());
        NodeView {
            name: record.name.to_string(),
            id: record.id.to_string(),
            zone: record.zone.to_string(),
            addresses: record.addresses.iter().map(ToString::to_string).collect(),
            state: entry.state.into(),
            state_seconds: (entry.in_state + (now - snapshot.taken)).as_secs_f64(),
            age_seconds: snapshot.age(entry, now).map(|a| a.as_secs_f64()),
            incarnation: record.incarnation.0,
            period_seconds: entry.period.as_secs_f64(),
            facts: facts
                .map(|f| {
                    (
                        f.kind.full_name(f.instance.as_deref()).into_owned(),
                        (&f.value).into(),
                    )
                })
                .collect(),
            vitals: vitals
                .map(|(name, _, value)| (name.to_string(), value))
                .collect::<BTreeMap<_, _>>(),
            notices: record
                .notices
                .iter()
                .map(|n| NoticeView {
                    seconds: notice_age(n, snapshot, now),
                    ..n.into()
                })
                .collect(),
            avoided: entry.avoided.map(|reason| reason.to_string()),
            drained: record
                .extensions
                .get(&peermon_model::Extension::DRAINED)
                .map(|reason| String::from_utf8_lossy(reason).into()),
            this: record.id == snapshot.me,
        }
    }
}

/// Returns the age of a notice in seconds, measured on the cluster clock.
fn notice_age(n: &Notice, snapshot: &Snapshot, now: Instant) -> Option<f64> {
    let clock = (snapshot.clock + (now - snapshot.taken)).as_secs_f64();
    (n.since > 0 && !snapshot.clock.is_zero()).then(|| (clock - f64::from(n.since)).max(0.0))
}

impl From<MemberState> for State {
    fn from(s: MemberState) -> State {
        match s {
            MemberState::Alive => State::Alive,
            MemberState::Suspect => State::Suspect,
            MemberState::Down => State::Down,
            MemberState::Left => State::Left,
            MemberState::Off => State::Off,
            MemberState::Stale => State::Stale,
        }
    }
}

impl From<State> for MemberState {
    fn from(s: State) -> MemberState {
        match s {
            State::Alive => MemberState::Alive,
            State::Suspect => MemberState::Suspect,
            State::Down => MemberState::Down,
            State::Left => MemberState::Left,
            State::Off => MemberState::Off,
            State::Stale => MemberState::Stale,
        }
    }
}

impl State {
    /// All states.
    pub const ALL: [State; 6] = [
        State::Alive,
        State::Suspect,
        State::Stale,
        State::Down,
        State::Left,
        State::Off,
    ];

    /// Returns the lowercase name used in JSON and user interfaces.
    pub const fn name(self) -> &'static str {
        match self {
            State::Alive => MemberState::Alive.name(),
            State::Suspect => MemberState::Suspect.name(),
            State::Down => MemberState::Down.name(),
            State::Left => MemberState::Left.name(),
            State::Off => MemberState::Off.name(),
            State::Stale => MemberState::Stale.name(),
        }
    }
}

impl From<&Value> for FactValue {
    fn from(v: &Value) -> FactValue {
        match v {
            Value::Number(n) => FactValue::Number(*n),
            Value::Text(t) => FactValue::Text(t.to_string()),
        }
    }
}

impl From<&Notice> for NoticeView {
    fn from(n: &Notice) -> NoticeView {
        NoticeView {
            topic: n.topic.to_string(),
            text: n.text.to_string(),
            seconds: None,
        }
    }
}

impl From<&FactKind> for FactDefinition {
    fn from(fact: &FactKind) -> FactDefinition {
        FactDefinition {
            name: fact.name.into(),
            unit: fact.unit.name().into(),
            help: fact.help.into(),
        }
    }
}

impl ClaimView {
    /// Returns a view of `claim` at `now`, or `None` if it has expired or its node is unknown.
    pub fn from_entry(claim: &ClaimEntry, snapshot: &Snapshot, now: Instant) -> Option<ClaimView> {
        let age = claim.age + (now - snapshot.taken);
        let remaining = claim.ttl.checked_sub(age).filter(|l| !l.is_zero())?;
        let name = |id| snapshot.node(id).map(|n| n.record.name.to_string());

        Some(ClaimView {
            number: claim.number,
            node: name(&claim.node)?,
            node_id: claim.node.to_string(),
            by: claim.by.as_ref().and_then(name),
            by_id: claim.by.map(|id| id.to_string()),
            owner: None,
            own: claim.by == Some(snapshot.me),
            cpus: claim.resources.cpus,
            mem: claim.resources.mem,
            gpus: claim.resources.gpus,
            devices: Vec::new(),
            age_seconds: age.as_secs_f64(),
            left_seconds: remaining.as_secs_f64(),
        })
    }
}

/// Returns the claims that are active at `now`, sorted by node, originator and number.
pub fn claims(snapshot: &Snapshot, now: Instant) -> Vec<ClaimView> {
    let mut views: Vec<ClaimView> = snapshot
        .claims
        .iter()
        .filter_map(|c| ClaimView::from_entry(c, snapshot, now))
        .collect();
    views.sort_by(|a, b| {
        (&a.node, &a.node_id, &a.by, &a.by_id, a.number)
            .cmp(&(&b.node, &b.node_id, &b.by, &b.by_id, b.number))
    });
    views
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{
        CustomVital, Facts, Incarnation, NodeId, Quantiser, Record, Slot, Unit, Vitals, vitals,
    };
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn zone_that_gossip_has_dropped_keeps_its_totals() {
        let mut snapshot = Snapshot::empty(NodeId([0; 32]));
        snapshot.nodes = vec![
            entry("a", 1, MemberState::Down),
            entry("b", 2, MemberState::Left),
        ];
        let zones = zones(&snapshot, snapshot.taken);
        let totals = zones[0].totals.as_ref().expect("totals");
        assert_eq!(
            (zones.len(), zones[0].stale, totals.up, totals.down),
            (1, true, 0, 2)
        );
    }

    fn entry(name: &str, first_byte: u8, state: MemberState) -> NodeEntry {
        let mut facts = Facts::default();
        facts.put("mem.total", None, Value::Number(64e9));
        facts.put("swap.total", None, Value::Number(f64::NAN));
        facts.put("nic.{}.speed", Some("eth0"), Value::Number(1e10));
        facts.put("cpu.model", None, Value::text("Example 9000"));
        let custom = CustomVital {
            name: "queue.length".into(),
            unit: Unit::Count,
            quantiser: Quantiser::Count,
        };
        let record = Record {
            incarnation: Incarnation(3),
            addresses: vec!["10.0.0.1:19810".parse().expect("an address")],
            facts,
            custom: vec![custom],
            notices: vec![Notice::new("maintenance", "new fan")],
            ..Record::new(
                NodeId(std::array::from_fn(|i| {
                    if i == 0 { first_byte } else { i as u8 }
                })),
                name.parse().expect("a name"),
            )
        };
        let mut row = Vitals::default();
        let mem = vitals::find("mem.available").expect("built in");
        row.put(mem.slot, mem.quantiser.encode(32e9, Some(64e9)));
        let swap = vitals::find("swap.used").expect("built in");
        row.put(swap.slot, 1);
        row.put(Slot::custom(0).expect("a slot"), 7);
        let age = Some(Duration::from_millis(400));
        NodeEntry {
            state,
            age,
            in_state: Duration::from_secs(9),
            ..NodeEntry::new(Arc::new(record), row)
        }
    }

    fn table(mut nodes: Vec<NodeEntry>) -> Snapshot {
        nodes.sort_by_key(|n| n.record.id);
        let me = nodes[0].record.id;
        Snapshot {
            taken: Instant::from_millis(5000),
            me,
            nodes,
            generation: 0,
            zones: Vec::new(),
            claims: Vec::new(),
            clock: Duration::ZERO,
        }
    }

    #[test]
    fn name_resolves_to_the_live_node_after_a_reinstall() {
        let s = table(vec![
            entry("a", 7, MemberState::Down),
            entry("a", 8, MemberState::Alive),
        ]);
        assert_eq!(
            find_node(&s, "a")
                .expect("the live node should match")
                .record
                .id
                .0[0],
            8
        );
        let both = table(vec![
            entry("a", 7, MemberState::Alive),
            entry("a", 8, MemberState::Alive),
        ]);
        assert!(matches!(find_node(&both, "a"), Err(Error::Ambiguous(_))));
    }

    #[test]
    fn view_updates_ages_and_omits_unknown_values() {
        let s = table(vec![entry("a", 0xaa, MemberState::Alive)]);
        let v = NodeView::from_entry(&s.nodes[0], &s, Instant::from_millis(5600));
        assert_eq!(v.age_seconds, Some(1.0));
        assert_eq!(v.state_seconds, 9.6);
        assert_eq!(v.facts["nic.eth0.speed"], FactValue::Number(1e10));
        assert_eq!(v.facts["cpu.model"], FactValue::Text("Example 9000".into()));
        assert!(
            !v.facts.contains_key("swap.total") && !v.vitals.contains_key("swap.used"),
            "NaN should be omitted"
        );
        assert_eq!(
            v.vitals.into_iter().collect::<Vec<_>>(),
            [("mem.available".into(), 32e9), ("queue.length".into(), 7.0)]
        );
        assert_eq!(
            (v.this, v.incarnation, v.addresses),
            (true, 3, vec!["10.0.0.1:19810".to_string()])
        );
        assert_eq!(
            v.notices,
            [NoticeView {
                topic: "maintenance".into(),
                text: "new fan".into(),
                seconds: None
            }]
        );
    }

    #[test]
    fn view_round_trips_through_json() {
        let s = table(vec![entry("a", 0xaa, MemberState::Suspect)]);
        let v = NodeView::from_entry(&s.nodes[0], &s, s.taken);
        let text = serde_json::to_string(&v).expect("view should serialise");
        assert_eq!(
            serde_json::from_str::<NodeView>(&text).expect("view should deserialise"),
            v
        );
    }

    #[test]
    fn list_is_filtered_and_sorted() {
        let mut old = entry("old", 3, MemberState::Down);
        old.hidden = true;
        let mut listener = entry("listener", 4, MemberState::Alive);
        Arc::make_mut(&mut listener.record).listen_only = true;
        let nodes = vec![
            entry("b", 9, MemberState::Alive),
            entry("a", 8, MemberState::Down),
            entry("a", 7, MemberState::Alive),
        ];
        let s = table([nodes, vec![old, listener]].concat());
        let names = |query: NodesQuery| {
            let list = list_nodes(&s, &query, s.taken);
            list.iter()
                .map(|n| format!("{}{}", n.name, &n.id[1..2]))
                .collect::<Vec<_>>()
                .join(" ")
        };

        assert_eq!(names(NodesQuery::default()), "a7 a8 b9");
        assert_eq!(
            names(NodesQuery {
                all: true,
                ..Default::default()
            }),
            "a7 a8 b9 old3"
        );
        assert_eq!(
            names(NodesQuery {
                state: Some(State::Down),
                ..Default::default()
            }),
            "a8"
        );
        assert_eq!(
            names(NodesQuery {
                state: Some(State::Down),
                all: true,
                ..Default::default()
            }),
            "a8 old3"
        );
    }

    #[test]
    fn find_node_resolves_names_and_id_prefixes() {
        let s = table(vec![
            entry("a", 7, MemberState::Alive),
            entry("twin", 8, MemberState::Alive),
            entry("twin", 9, MemberState::Alive),
        ]);
        assert_eq!(find_node(&s, "a").expect("unique name").record.id.0[0], 7);
        assert_eq!(
            find_node(&s, "0901").expect("unique ID prefix").record.id.0[0],
            9
        );
        assert_eq!(
            find_node(&s, &s.nodes[1].record.id.to_string())
                .expect("full ID")
                .record
                .id
                .0[0],
            8
        );

        let e = find_node(&s, "twin").expect_err("duplicate name");
        assert_eq!((e.code(), e.status()), ("ambiguous", 409));
        assert!(e.to_string().contains("08010203, 09010203"), "{e}");

        let e = find_node(&s, "missing").expect_err("unknown name");
        assert_eq!((e.code(), e.status()), ("not_found", 404));
        assert!(e.to_string().contains("peermon nodes"), "{e}");
    }

    #[test]
    fn state_names_and_error_codes_match_json() {
        for s in State::ALL {
            assert_eq!(State::from(MemberState::from(s)), s);
            assert_eq!(
                serde_json::to_string(&s).expect("state should serialise"),
                format!("{:?}", s.name())
            );
        }

        let m = || "x".to_string();
        for e in [
            Error::BadRequest(m()),
            Error::Unauthorised(m()),
            Error::NotFound(m()),
            Error::Ambiguous(m()),
            Error::Conflict(m()),
            Error::TooMany(m()),
            Error::Unavailable(m()),
        ] {
            let json = serde_json::to_value(&e).expect("error should serialise");
            assert_eq!(json, serde_json::json!({"code": e.code(), "message": "x"}));
            assert_eq!(
                serde_json::from_value::<Error>(json).expect("error should deserialise"),
                e
            );
        }
    }
}
