use super::*;

fn key(metric: &str, labels: &[(&str, &str)]) -> SeriesKey {
    let mut key = SeriesKey::new("n1", metric);
    key.labels.extend(labels.iter().copied());
    key
}

fn parse(text: &str) -> Selector {
    text.parse().unwrap_or_else(|e| panic!("{text}: {e}"))
}

#[test]
fn selectors_match_names_and_labels() {
    let key = key("node_network_up", &[("device", "eth0"), ("a.b", "(x)\n")]);
    for (text, expected) in [
        ("*", true),
        ("node_network_*", true),
        ("node_network", false),
        ("node_*{device=eth*, rack=''}", true),
        (r#"node_*{device="eth*"}"#, false),
        (r#"node_*{device!="eth0"}"#, false),
        (r#"{device=~"eth[0-9]+"}"#, true),
        (r#"{device=~"eth\d"}"#, true),
        (r#"{device=~"eth"}"#, false),
        (r#"{device=~"(lo|eth0)"}"#, true),
        (r#"{device=~"(lo)|(eth0)"}"#, true),
        (r#"{device!~"lo|(v)?eth.*"}"#, false),
        (r#"{device=~"(?i)ETH0",}"#, true),
        (r#"{rack=~".+"}"#, false),
        (r#"{rack=~"a|"}"#, true),
        (r#"{"a.b"=~`[(]x\).`}"#, true),
        (r#"{a.b=~"[^](]x.*"}"#, false),
        (r#"{"node_network_up", instance="n1", job="node"}"#, true),
        (r#"{__name__=~"node_.*", instance!~"n[0-9]"}"#, false),
    ] {
        assert_eq!(parse(text).matches(&key), expected, "{text}");
    }
}

#[test]
fn short_names_select_the_series_of_vitals_and_facts() {
    for (alias, name) in [
        ("cpu.busy", "peermon_cpu_busy_ratio"),
        ("mem.total", "peermon_mem_total_bytes"),
    ] {
        assert!(parse(alias).matches(&key(name, &[])));
        assert_eq!(parse(alias).name(), Some(name));
    }
    // `health` is also a valid Prometheus name.
    assert!(parse("health").matches(&key("health", &[])));
    assert!(
        !parse("{device=cpu.busy}").matches(&key("a", &[("device", "peermon_cpu_busy_ratio")]))
    );
}

#[test]
fn a_formatted_series_selects_itself() {
    for key in [
        key("job:requests:rate5m", &[("code", "2*")]),
        key("größe.max", &[("a b", "\"\\\n\u{1b}'}")]),
        key("a*{b}", &[("c", ",")]),
        key("with space", &[]),
    ] {
        assert!(parse(&key.to_string()).matches(&key), "{key}");
        let named = Selector::named(&key.metric);
        assert!(named.matches(&key) && parse(&named.to_string()).matches(&key));
    }
    assert!(!parse(&key("a*", &[]).to_string()).matches(&key("ab", &[])));
}

#[test]
fn name_prefixes_cover_all_matches() {
    for (text, expected) in [
        ("node_*_total", vec!["node_"]),
        ("cpu.busy", vec!["peermon_cpu_busy_ratio", "cpu.busy"]),
        (r#"{__name__=~"node_.*"}"#, vec!["node_"]),
        (r#"{__name__=~"nodes?"}"#, vec![""]),
        (r#"{__name__=~"a.*|b"}"#, vec![""]),
        (r#"{__name__=~"b|a"}"#, vec!["a", "b"]),
        (r#"{__name__!="a"}"#, vec![""]),
    ] {
        assert_eq!(parse(text).name_prefixes(), expected, "{text}");
    }
}

#[test]
fn a_list_of_all_nodes_needs_no_pattern() {
    let names: Vec<_> = (0..2000).map(|n| format!(r"n{n}\.example\.org")).collect();
    let list = names.join("|");
    let selector = Selector::from_matchers([("instance", MatchOperator::Regex, list.as_str())]);
    let selector = selector.expect("a valid selector");
    assert!(selector.matches_label("instance", "n1999.example.org"));
    assert!(!selector.matches_label("instance", "n1999-example.org"));
}

#[test]
fn a_list_of_all_nodes_can_have_a_port() {
    let names = Vec::from_iter((0..2000).map(|n| format!(r"gpu{n}\.hpc\.example\.org")));
    let text = format!(
        "{{instance=~{}}}",
        Quoted(&format!("({}):9100", names.join("|")))
    );
    let selector = parse(&text);
    assert!(selector.matches_label("instance", "gpu1999.hpc.example.org:9100"));
    assert!(!selector.matches_label("instance", "gpu2000.hpc.example.org:9100"));
    assert!(selector.memory_bytes() < 512 << 10);
    assert!(text.parse::<Matchers>().is_ok());
}

#[test]
fn a_pattern_can_limit_the_length_of_a_name() {
    for text in [r#"a{b=~"(.{1,255})"}"#, r#"a{b=~"[a-zA-Z0-9_.-]{1,255}"}"#] {
        assert!(parse(text).matches_label("b", &"x".repeat(255)));
        assert!(!parse(text).matches_label("b", &"x".repeat(256)));
    }
}

#[test]
fn malformed_and_expensive_selectors_are_rejected() {
    let long = format!("{{a=~\"{}\"}}", "(.*)".repeat(1_500));
    let many = format!("a{{{}}}", "b=c,".repeat(20));
    for text in [
        "",
        "{}",
        "a b",
        "a{",
        "a{b}",
        "a{=c}",
        "a{b==c}",
        "a{b=\"c}",
        "a{b='c' d=e}",
        "a{b=~\"(\"}",
        "a{b=~\"c)|(d\"}",
        "a{b=~'.{999}',c=~'.{999}',d=~'.{999}'}",
        "a{b=~\"(c{999}){999}\"}",
        &long,
        &many,
    ] {
        assert!(text.parse::<Selector>().is_err(), "{text}");
    }
}
