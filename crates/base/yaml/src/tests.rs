use super::*;

#[derive(Debug, Default, PartialEq, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Part {
    text: String,
    port: u16,
    flag: bool,
    parts: Vec<Part>,
}

fn read(text: &str) -> (Option<Part>, Vec<String>) {
    let document = Document::parse(text).expect("it is YAML");
    let part = document.root().decode();
    (
        part,
        document.problems().iter().map(Problem::to_string).collect(),
    )
}

#[test]
fn scalars_and_nulls_are_read_as_in_go() {
    for empty in ["", "# comment", "{text: , port: , parts: }"] {
        assert_eq!(read(empty), (Some(Part::default()), Vec::new()));
    }
    for text in ["007", "1.10", "yes", "0x1F", "1e3"] {
        let (part, _) = read(&format!(
            "{{text: &a {text}, flag: on, parts: [{{text: *a}}]}}"
        ));
        let part = part.expect("it is valid");
        assert_eq!(
            (&*part.text, &*part.parts[0].text, part.flag),
            (text, text, true)
        );
    }
}

#[test]
fn mistake_is_reported_once_at_its_field_and_is_not_quoted() {
    for (field, is_kept, expected) in [
        ("port: hunter2", false, "port: expected an integer"),
        ("parts: hunter2", false, "parts: expected a list"),
        ("typo: hunter2", true, "typo: peermon"),
    ] {
        let (part, problems) = read(&format!("parts:\n- {field}"));
        assert_eq!((part.is_some(), problems.len()), (is_kept, 1));
        assert!(
            problems[0].starts_with(&format!("2:3: parts[0].{expected}")),
            "{problems:?}"
        );
        assert!(!problems[0].contains("hunter2"));
    }
}

#[test]
fn aliases_are_limited_by_what_they_expand_to() {
    let check = |anchored: &str, is_refused: bool| {
        let text = format!("a: &a {anchored}\nb: [{}]", "*a,".repeat(300));
        let problem = Document::parse(&text).err();
        assert_eq!(problem.is_some(), is_refused, "{problem:?}");
        assert!(problem.is_none_or(|problem| problem.message.contains("too large")));
    };
    check("{action: drop, regex: x}", false);
    check(&format!("[{}]", "x,".repeat(200)), true);
    check(&"x".repeat(20_000), true);
}
