//! Small texts that expand, one for each language that a request can contain.

/// Returns each text with its name. None is longer than a URL may be.
pub(super) fn all() -> Vec<(&'static str, String)> {
    let pattern = format!("{{{}}}", [r"a=~`\pL{30}`"; 15].join(","));
    let doubled = String::from_iter((1..15).map(|n| {
        format!(
            ", v{n} as (select x from v{0} union all select x from v{0})",
            n - 1
        )
    }));
    let aliases = String::from_iter(
        (1..12).map(|n| format!("a{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9))),
    );
    vec![
        ("a node set", format!("{}[1-60000]", "x".repeat(4000))),
        (
            "a set of short names",
            format!("{}[1-60000]", "x".repeat(50)),
        ),
        ("patterns", vec![pattern; 12].join(" or ")),
        ("a list of patterns", r#"{a=~"\\pL{30}"}"#.into()),
        (
            "patterns in calls",
            "label_replace(".repeat(50) + "up" + &r", 'a', '', 'b', `\pL{30}`)".repeat(50),
        ),
        (
            "escaped labels",
            long_label("{__name__=~'node_.+'}").replace('v', "\x01"),
        ),
        ("changing labels", changing_labels()),
        (
            "labels in a subquery",
            format!("last_over_time({}[9h:3s])", changing_labels()),
        ),
        (
            "SQL views",
            format!(
                "with v0 as (select 0 in ({}0) as x){doubled} select count(*) from v14",
                "0,".repeat(200)
            ),
        ),
        (
            "a template",
            r#"{{ $s := "ab" }}{{ range 40 }}{{ $s = print $s $s }}{{ end }}{{ $s }}"#.into(),
        ),
        ("YAML aliases", format!("a0: &a0 text\n{aliases}")),
        ("nesting", "([{".repeat(1200)),
    ]
}

/// Returns a query that has a new series with a long label at each step.
pub(crate) fn changing_labels() -> String {
    format!(
        "count_values without() ('n', {} * time())",
        long_label("vector(1)")
    )
}

/// Returns a query that takes hundreds of millions of steps for each series.
pub(crate) fn slow_patterns() -> String {
    (0..30).fold(long_label("node_load1"), |inner, _| {
        format!("label_replace({inner}, 'b', '', 'a', '(?:v*){{900}}')")
    })
}

/// Gives the results of `query` a label of 7 kB.
fn long_label(query: &str) -> String {
    let start = format!("label_replace({query}, 'a', '{}', '', '')", "v".repeat(700));
    format!("label_join({start}, 'a', ''{})", ", 'a'".repeat(10))
}
