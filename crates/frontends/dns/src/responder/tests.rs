use super::*;
use crate::limits::{REQUEST_BYTES_MAX, SRV_TARGETS_MAX};
use hickory_proto::op::{OpCode, Query};
use peermon_api::{BestNode, BestResponse, FactValue, NodeView, RankBy, State};
use peermon_testbed::fake::FakeService;
use proptest::prelude::*;
use std::sync::atomic::{AtomicUsize, Ordering};

fn view(name: &str, id: u8, state: State, addresses: &[&str]) -> NodeView {
    NodeView {
        name: name.into(),
        id: format!("{id:02x}").repeat(32),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        state,
        state_seconds: 1.0,
        age_seconds: Some(0.5),
        incarnation: 1,
        period_seconds: 1.0,
        facts: [("cpu.threads".to_string(), FactValue::Number(8.0))].into(),
        vitals: [
            ("load.1".to_string(), 0.25),
            ("mem.available".to_string(), 4e9),
        ]
        .into(),
        avoided: None,
        drained: None,
        notices: vec![],
        this: id == 1,
        zone: String::new(),
    }
}

fn cluster() -> FakeService {
    cluster_with_best(vec!["alpha", "Beta", "web.rack1"])
}

fn cluster_with_best(best: Vec<&'static str>) -> FakeService {
    let nodes = vec![
        view(
            "alpha",
            1,
            State::Alive,
            &["10.0.0.1:19810", "[fd00::1]:19810", "[fe80::1]:19810"],
        ),
        view("Beta", 2, State::Suspect, &["10.0.0.2:7000"]),
        view("gone", 3, State::Down, &["10.0.0.3:19810"]),
        view("web.rack1", 4, State::Alive, &["[fd00::4]:19810"]),
        view("twin", 5, State::Alive, &["10.0.0.5:19810"]),
        view("twin", 6, State::Alive, &["10.0.0.6:19810"]),
        view("best", 7, State::Alive, &["10.0.0.7:19810"]),
        view("odd..name", 8, State::Alive, &["10.0.0.8:19810"]),
    ];
    rotating(nodes, best)
}

fn large(n: usize) -> FakeService {
    let name = |i: usize| format!("a-node-with-a-rather-long-name-{i}");
    let nodes = (0..n).map(|i| {
        view(
            &name(i),
            i as u8 + 1,
            State::Alive,
            &["10.0.0.1:1", "[fd00::1]:1"],
        )
    });
    let nodes: Vec<_> = nodes.collect();
    let best = (0..n).map(|i| &*name(i).leak()).collect();
    rotating(nodes, best)
}

/// Returns a cluster whose ranking rotates on each call.
fn rotating(nodes: Vec<NodeView>, names: Vec<&'static str>) -> FakeService {
    let calls = AtomicUsize::new(1);
    FakeService::with_ranking(nodes, move |nodes, query| {
        let best_node = |name: &&str| {
            let n = nodes.iter().find(|n| n.name == **name).expect("known");
            BestNode {
                name: n.name.clone(),
                id: n.id.clone(),
                address: String::new(),
                score: 1.0,
                busy: false,
                drawback: None,
                reasons: vec![],
                age_seconds: 0.5,
            }
        };
        let mut best: Vec<_> = names.iter().map(best_node).collect();
        if !best.is_empty() {
            let offset = calls.fetch_add(1, Ordering::Relaxed) % best.len();
            best.rotate_left(offset);
        }
        if query.by == RankBy::Mem {
            best.reverse();
        }
        best.truncate(query.n);
        BestResponse {
            best,
            ..BestResponse::default()
        }
    })
}

fn runtime() -> tokio::runtime::Handle {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
}

fn new_responder(fake: FakeService) -> Responder {
    Responder::new(
        Zone::new("Cluster.Example.org").expect("a name"),
        Arc::new(fake),
        Arc::default(),
    )
}

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(0x1234, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
    message
}

fn exchange(
    responder: &mut Responder,
    message: &Message,
    transport: Transport,
    now: Instant,
) -> Message {
    let bytes = responder
        .respond(&message.to_vec().expect("writable"), transport, now, 7)
        .expect("an answer");
    Message::from_vec(&bytes).expect("readable")
}

/// Asserts the response code and answers (`TTL DATA`) for a query. `-` means no answers.
fn check(
    responder: &mut Responder,
    name: &str,
    kind: RecordType,
    code: ResponseCode,
    expected: &str,
) {
    let message = exchange(responder, &question(name, kind), Transport::Udp, at(0));
    let display = |data: &RData| match data {
        RData::TXT(t) => t
            .txt_data
            .iter()
            .map(|w| String::from_utf8_lossy(w))
            .collect::<Vec<_>>()
            .join(" "),
        other => other.to_string(),
    };
    let data: Vec<String> = message
        .answers
        .iter()
        .map(|a| format!("{} {}", a.ttl, display(&a.data)))
        .collect();
    let data = if data.is_empty() {
        "-".to_string()
    } else {
        data.join(", ")
    };

    assert_eq!(
        (message.response_code, &*data),
        (code, expected),
        "{name} {kind}"
    );
    assert!(
        message
            .answers
            .iter()
            .all(|a| a.name.eq_case(&message.queries[0].name().clone())),
        "answers should preserve the query's case"
    );
    assert!(message.recursion_desired && !message.recursion_available && !message.truncation);
    let in_zone = code != ResponseCode::Refused;
    assert_eq!(message.authoritative, in_zone, "{name}");
    let soa = message
        .authorities
        .iter()
        .filter(|a| a.record_type() == RecordType::SOA)
        .count();
    assert_eq!(
        soa,
        usize::from(in_zone && message.answers.is_empty()),
        "{name}: only negative responses should include the SOA"
    );
}

#[test]
fn services_have_srv_and_address_records() {
    let target = |id: u8, port| crate::ServiceTarget {
        node_id: format!("{id:02x}").repeat(32),
        port,
    };
    let lookup = move |name: &str| match name {
        "web" => vec![target(2, 80), target(3, 80), target(1, 81), target(1, 82)],
        _ => Vec::new(),
    };
    let mut responder = new_responder(cluster()).with_services(Some(Arc::new(lookup)));

    let srv = "5 0 1 80 Beta.Cluster.Example.org., 5 1 1 81 alpha.Cluster.Example.org., \
               5 2 1 82 alpha.Cluster.Example.org.";
    let ok = ResponseCode::NoError;
    let missing = ResponseCode::NXDomain;
    for (name, kind, code, expected) in [
        ("_web._tcp", RecordType::SRV, ok, srv),
        ("web.service", RecordType::SRV, ok, srv),
        ("WEB.service", RecordType::A, ok, "5 10.0.0.2, 5 10.0.0.1"),
        ("web.service", RecordType::AAAA, ok, "5 fd00::1"),
        ("service", RecordType::A, ok, "-"),
        ("mail.service", RecordType::A, missing, "-"),
        ("web._tcp", RecordType::SRV, missing, "-"),
    ] {
        let name = format!("{name}.cluster.example.org.");
        check(&mut responder, &name, kind, code, expected);
    }
}

#[test]
fn each_name_and_type_resolves_as_documented() {
    use RecordType as T;
    use ResponseCode::{NXDomain, NoError, Refused};
    let mut responder = new_responder(cluster());
    let responder = &mut responder;
    check(
        responder,
        "alpha.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.1",
    );
    check(
        responder,
        "ALPHA.clUster.example.org.",
        T::AAAA,
        NoError,
        "5 fd00::1",
    );
    check(
        responder,
        "beta.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.2",
    );
    check(
        responder,
        "beta.cluster.example.org.",
        T::AAAA,
        NoError,
        "-",
    );
    check(responder, "beta.cluster.example.org.", T::MX, NoError, "-");
    check(
        responder,
        "beta.cluster.example.org.",
        T::ANY,
        NoError,
        "5 RFC8482 ",
    );
    check(responder, "gone.cluster.example.org.", T::A, NoError, "-");
    check(
        responder,
        "web.rack1.cluster.example.org.",
        T::AAAA,
        NoError,
        "5 fd00::4",
    );
    check(responder, "rack1.cluster.example.org.", T::A, NoError, "-");
    check(
        responder,
        "twin.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.5, 5 10.0.0.6",
    );
    check(
        responder,
        "05050505.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.5",
    );
    check(
        responder,
        "0505050.cluster.example.org.",
        T::A,
        NXDomain,
        "-",
    );
    check(
        responder,
        "missing.cluster.example.org.",
        T::A,
        NXDomain,
        "-",
    );
    check(responder, "*.cluster.example.org.", T::A, NXDomain, "-");
    check(responder, "*.cluster.example.org.", T::SOA, NXDomain, "-");
    check(
        responder,
        "x.alpha.cluster.example.org.",
        T::A,
        NXDomain,
        "-",
    );
    check(
        responder,
        "x.best.cluster.example.org.",
        T::A,
        NXDomain,
        "-",
    );
    check(
        responder,
        "cluster.example.org.",
        T::NS,
        NoError,
        "5 ns.Cluster.Example.org.",
    );
    check(responder, "cluster.example.org.", T::A, NoError, "-");
    check(
        responder,
        "cluster.example.org.",
        T::SOA,
        NoError,
        "5 ns.Cluster.Example.org. hostmaster.Cluster.Example.org. 7 3600 600 86400 5",
    );
    check(
        responder,
        "cluster.example.org.",
        T::TXT,
        NoError,
        "5 nodes=8 up=7",
    );
    check(
        responder,
        "ns.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.1",
    );
    check(
        responder,
        "_peermon._udp.cluster.example.org.",
        T::A,
        NoError,
        "-",
    );
    check(responder, "_udp.cluster.example.org.", T::SRV, NoError, "-");
    check(
        responder,
        "_tcp.cluster.example.org.",
        T::ANY,
        NoError,
        "5 RFC8482 ",
    );
    check(responder, "example.org.", T::A, Refused, "-");
    check(responder, "www.example.com.", T::A, Refused, "-");
    check(responder, ".", T::NS, Refused, "-");
    check(responder, "cluster.example.org.", T::AXFR, Refused, "-");
    check(
        responder,
        "alpha.cluster.example.org.",
        T::TXT,
        NoError,
        "5 node=alpha id=0101010101010101 state=alive age=0.5 load=0.25 cpus=8 \
         mem_available=4000000000",
    );

    responder.zone.name_servers = vec![Name::from_ascii("ns1.example.net.").expect("a name")];
    check(
        responder,
        "cluster.example.org.",
        T::NS,
        NoError,
        "5 ns1.example.net.",
    );
    check(responder, "ns.cluster.example.org.", T::A, NXDomain, "-");

    // In-zone name servers resolve to this server, unless a node has the same name.
    responder.zone.name_servers = ["ns", "ns2", "beta"]
        .map(|n| responder.zone.subdomain(n).expect("a name"))
        .into();
    check(
        responder,
        "ns.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.1",
    );
    check(
        responder,
        "ns2.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.1",
    );
    check(
        responder,
        "beta.cluster.example.org.",
        T::A,
        NoError,
        "5 10.0.0.2",
    );
    check(responder, "ns3.cluster.example.org.", T::A, NXDomain, "-");
}

#[test]
fn best_follows_the_ranking_and_skips_down_nodes() {
    let mut responder = new_responder(cluster());
    let mut best = |name: &str, now: Instant| {
        let message = exchange(
            &mut responder,
            &question(name, RecordType::A),
            Transport::Udp,
            now,
        );
        message
            .answers
            .iter()
            .map(|a| a.data.to_string())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let ms = |ms| Instant::ZERO + Duration::from_millis(ms);
    // The IPv6-only node is skipped.
    assert_eq!(
        best("best.cluster.example.org.", ms(0)),
        "10.0.0.2 10.0.0.1"
    );
    assert_eq!(
        best("best.cluster.example.org.", ms(10)),
        "10.0.0.2 10.0.0.1",
        "the ranking should be cached"
    );
    assert_eq!(
        best("best.cluster.example.org.", ms(60)),
        "10.0.0.1 10.0.0.2"
    );
    assert_eq!(
        best("best-mem.cluster.example.org.", ms(60)),
        "10.0.0.2 10.0.0.1"
    );
    assert_eq!(
        best("best-cpu.cluster.example.org.", ms(60)),
        "10.0.0.2 10.0.0.1"
    );

    let mut none = new_responder(cluster_with_best(vec![]));
    check(
        &mut none,
        "best.cluster.example.org.",
        RecordType::A,
        ResponseCode::NoError,
        "-",
    );

    // A node can go down after it was ranked.
    let mut gone = new_responder(cluster_with_best(vec!["gone", "alpha"]));
    check(
        &mut gone,
        "best.cluster.example.org.",
        RecordType::A,
        ResponseCode::NoError,
        "5 10.0.0.1",
    );
}

#[test]
fn srv_targets_resolve_to_exactly_one_node() {
    let mut responder = new_responder(cluster_with_best(vec!["twin", "best", "Beta", "odd..name"]));
    let message = exchange(
        &mut responder,
        &question("_peermon._tcp.cluster.example.org.", RecordType::SRV),
        Transport::Tcp,
        at(0),
    );
    let mut found: Vec<_> = message
        .answers
        .iter()
        .map(|a| a.data.to_string().replace(".Cluster.Example.org.", ""))
        .collect();
    found.sort_by_key(|f| f.split(' ').nth(3).map(ToString::to_string));
    let targets: Vec<_> = found
        .iter()
        .map(|f| f.split(' ').skip(2).collect::<Vec<_>>().join(" "))
        .collect();
    let id = |n: &str| format!("19810 {}", n.repeat(16));
    assert_eq!(
        targets,
        [id("05"), id("07"), id("08"), "7000 Beta".to_string()]
    );

    for target in message.answers.iter().filter_map(|a| match &a.data {
        RData::SRV(srv) => Some(srv.target.clone()),
        _ => None,
    }) {
        assert!(
            message
                .additionals
                .iter()
                .any(|a| a.name == target && a.record_type() == RecordType::A),
            "{target} has no address"
        );
        let resolved = exchange(
            &mut responder,
            &question(&target.to_string(), RecordType::A),
            Transport::Udp,
            at(0),
        );
        assert_eq!(resolved.answers.len(), 1, "{target}");
    }
}

#[test]
fn large_responses_are_truncated_only_on_udp() {
    let mut responder = new_responder(large(16));
    responder.zone.answers = 16;
    let mut sized = |payload: Option<u16>, transport: Transport, kind, name: &str| {
        let mut message = question(name, kind);
        if let Some(size) = payload {
            let mut e = Edns::new();
            e.set_max_payload(size);
            message.set_edns(e);
        }
        let bytes = responder
            .respond(&message.to_vec().expect("writable"), transport, at(0), 7)
            .expect("an answer");
        (bytes.len(), Message::from_vec(&bytes).expect("readable"))
    };

    let best = "best.cluster.example.org.";
    for (payload, max_bytes) in [
        (None, 512),
        (Some(512), 512),
        (Some(100), 512),
        (Some(4096), 1232),
    ] {
        let (length, message) = sized(payload, Transport::Udp, RecordType::TXT, best);
        assert!(
            length <= max_bytes && message.truncation && message.answers.is_empty(),
            "{payload:?}: {length} bytes"
        );
        assert_eq!(message.edns.is_some(), payload.is_some());
    }
    let (length, message) = sized(None, Transport::Tcp, RecordType::TXT, best);
    assert!(length > 1232 && !message.truncation && message.answers.len() == 16);
    let (_, message) = sized(Some(1232), Transport::Udp, RecordType::A, best);
    assert!(!message.truncation && message.answers.len() == 16);

    // Dropping additional records does not set the TC bit.
    let (_, message) = sized(
        None,
        Transport::Udp,
        RecordType::SRV,
        "_peermon._udp.cluster.example.org.",
    );
    assert!(
        message.truncation
            || (message.answers.len() == SRV_TARGETS_MAX && message.additionals.is_empty()),
        "{message}"
    );
    let (_, message) = sized(
        Some(1232),
        Transport::Udp,
        RecordType::SRV,
        "_peermon._udp.cluster.example.org.",
    );
    assert_eq!(
        (message.truncation, message.answers.len()),
        (false, SRV_TARGETS_MAX)
    );
    assert!(responder.counters.get(Counter::Truncated) >= 4);
}

#[test]
fn invalid_requests_get_minimal_error_responses() {
    let mut responder = new_responder(cluster());
    let base = question("best.cluster.example.org.", RecordType::A);
    let mut code = |change: &dyn Fn(&mut Message)| {
        let mut message = base.clone();
        change(&mut message);
        responder
            .respond(
                &message.to_vec().expect("writable"),
                Transport::Udp,
                at(0),
                7,
            )
            .map(|b| Message::from_vec(&b).expect("readable").response_code)
    };
    assert_eq!(code(&|_| {}), Some(ResponseCode::NoError));
    assert_eq!(
        code(&|message| message.metadata.op_code = OpCode::Update),
        Some(ResponseCode::NotImp)
    );
    assert_eq!(
        code(&|message| message.metadata.op_code = OpCode::Notify),
        Some(ResponseCode::NotImp)
    );
    assert_eq!(
        code(&|message| message.metadata.message_type = MessageType::Response),
        None,
        "responses should be dropped"
    );
    assert_eq!(
        code(&|message| message.queries.clear()),
        Some(ResponseCode::FormErr)
    );
    assert_eq!(
        code(&|message| message.queries.push(message.queries[0].clone())),
        Some(ResponseCode::FormErr)
    );
    assert_eq!(
        code(&|message| message
            .answers
            .push(Record::from_rdata(Name::root(), 0, minimal_any()))),
        Some(ResponseCode::FormErr)
    );
    assert_eq!(
        code(&|message| message.queries[0].query_class = DNSClass::CH),
        Some(ResponseCode::Refused)
    );
    let opt = || Record::from(&Edns::new());
    assert_eq!(
        code(&|message| message.additionals.push(opt())),
        Some(ResponseCode::NoError)
    );
    assert_eq!(
        code(&|message| message.additionals.extend([opt(), opt()])),
        Some(ResponseCode::FormErr),
        "RFC 6891 allows only one OPT record"
    );
    assert_eq!(
        code(&|message| message.additionals.extend(vec![
            Record::from_rdata(
                Name::root(),
                0,
                minimal_any()
            );
            3
        ])),
        Some(ResponseCode::FormErr)
    );

    let version = |message: &mut Message| {
        let mut e = Edns::new();
        e.set_version(1);
        message.set_edns(e);
    };
    let mut message = base.clone();
    version(&mut message);
    let response = exchange(&mut responder, &message, Transport::Udp, at(0));
    // Compare numerically, because BADVERS and BADSIG share code 16.
    assert_eq!(
        (u16::from(response.response_code), response.answers.len()),
        (16, 0)
    );

    let bytes = base.to_vec().expect("writable");
    assert_eq!(
        responder.respond(&bytes[..11], Transport::Udp, at(0), 7),
        None,
        "an incomplete header should be dropped"
    );
    let format_error = responder
        .respond(&bytes[..bytes.len() - 3], Transport::Udp, at(0), 7)
        .expect("an answer");
    assert_eq!(
        format_error.len(),
        12,
        "the response should be only a header"
    );
    let long = [&bytes[..], &vec![0; REQUEST_BYTES_MAX]].concat();
    assert_eq!(
        Message::from_vec(
            &responder
                .respond(&long, Transport::Tcp, at(0), 7)
                .expect("an answer")
        )
        .expect("readable")
        .response_code,
        ResponseCode::FormErr
    );

    let mut fake = cluster();
    fake.failure = Some(Error::Unavailable("stopping".into()));
    let mut broken = new_responder(fake);
    assert_eq!(
        exchange(&mut broken, &base, Transport::Udp, at(0)).response_code,
        ResponseCode::ServFail
    );

    let truncated = responder.truncated_response(&bytes).expect("an answer");
    let message = Message::from_vec(&truncated).expect("readable");
    assert!(
        message.truncation && message.answers.is_empty() && truncated.len() == bytes.len(),
        "the response should not amplify traffic"
    );
}

/// Generates a valid request, then corrupts a few bytes and sometimes truncates it.
fn mutated_request() -> impl Strategy<Value = Vec<u8>> {
    let name = "([a-z]{1,9}\\.){0,3}(cluster\\.example\\.org\\.)?";
    let base = (name, any::<u16>(), any::<bool>()).prop_map(|(name, kind, edns)| {
        let name = if name.is_empty() {
            ".".to_string()
        } else {
            name
        };
        let mut message = question(&name, RecordType::from(kind));
        if edns {
            message.set_edns(Edns::new());
        }
        message.to_vec().expect("writable")
    });
    let mutations = proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6);
    (base, mutations, any::<prop::sample::Index>()).prop_map(|(mut bytes, mutations, length)| {
        for (at, byte) in mutations {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(length.index(bytes.len() * 4) + 1);
        bytes
    })
}

fn check_response(bytes: &[u8]) -> Result<(), TestCaseError> {
    for transport in [Transport::Udp, Transport::Tcp] {
        let mut responder = new_responder(cluster());
        if let Some(response) = responder.respond(bytes, transport, at(0), 7) {
            prop_assert!(
                transport == Transport::Tcp || response.len() <= usize::from(UDP_BYTES_MAX)
            );
            prop_assert_eq!(&response[..2], &bytes[..2], "the ID should be echoed");
            prop_assert!(response[2] & 0x80 != 0, "the QR bit should be set");
            let message = Message::from_vec(&response);
            prop_assert!(message.is_ok(), "{:?} to {:02x?}", message, bytes);
        }
        responder.truncated_response(bytes);
    }
    Ok(())
}

proptest! {
    #[test]
    fn any_bytes_are_answered_or_dropped(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        check_response(&bytes)?;
    }

    #[test]
    fn mutated_requests_are_answered_or_dropped(bytes in mutated_request()) {
        check_response(&bytes)?;
    }
}

#[test]
fn rate_limited_client_can_retry_over_tcp() {
    use std::io::{Read, Write};
    let config = crate::Config {
        listen: vec![([127, 0, 0, 1], 0).into()],
        zone: "cluster.example.org".into(),
        ttl: 5,
        answers: 3,
        name_servers: vec![],
        allow: peermon_model::AllowList(vec![]),
        rate_max: 1,
    };
    let server =
        crate::Server::start(&config, Arc::new(cluster()), None, &runtime()).expect("a port");
    let address = server.addresses()[0];
    let request = question("alpha.cluster.example.org.", RecordType::A)
        .to_vec()
        .expect("writable");
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    udp.set_read_timeout(Some(Duration::from_millis(50)))
        .expect("a socket");
    let mut response = [0; 512];

    // Only some rate-limited requests get a truncated response, so keep sending.
    loop {
        udp.send_to(&request, address).expect("sent");
        if let Ok(n) = udp.recv(&mut response)
            && Message::from_vec(&response[..n])
                .expect("readable")
                .metadata
                .truncation
        {
            break;
        }
    }

    let mut tcp = std::net::TcpStream::connect(address).expect("a connection");
    tcp.write_all(&[&(request.len() as u16).to_be_bytes()[..], &request].concat())
        .expect("sent");
    tcp.read_exact(&mut [0; 2])
        .expect("the server should respond over TCP");
}

#[test]
fn ipv4_and_ipv6_wildcards_can_share_a_port() {
    let port = std::net::UdpSocket::bind("[::]:0")
        .and_then(|s| s.local_addr())
        .map(|a| a.port());
    // Skip the test on hosts without IPv6.
    let Ok(port) = port else { return };
    let config = crate::Config {
        listen: vec![
            ([0, 0, 0, 0], port).into(),
            (std::net::Ipv6Addr::UNSPECIFIED, port).into(),
        ],
        zone: "cluster.example.org".into(),
        ttl: 5,
        answers: 3,
        name_servers: vec![],
        allow: peermon_model::AllowList(vec![]),
        rate_max: 0,
    };
    assert_eq!(
        crate::Server::start(&config, Arc::new(cluster()), None, &runtime())
            .expect("both addresses should bind")
            .addresses()
            .len(),
        2
    );
}
