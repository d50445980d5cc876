//! `crates/peermon/tests/alerts/dialect.rs` compares the syntax with Prometheus's.

use super::*;
use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};

#[test]
fn only_an_anchored_pattern_matches_a_line_break_with_a_dot() -> Result<(), PatternError> {
    assert!(Pattern::matcher("a.b")?.is_match("a\nb"));
    assert!(!Pattern::matcher("a|b")?.is_match("ab"));
    assert!(!Pattern::matcher("a")?.is_match("a\n"));
    assert!(!Pattern::new("a.b")?.is_match("a\nb"));
    assert!(Pattern::new("a.b")?.is_match("-a-b-"));
    Ok(())
}

#[test]
fn replacements_follow_go() -> Result<(), PatternError> {
    for (pattern, text, template, expected) in [
        ("a*", "baaéc", "-", "-b-é-c-"),
        (r"\B", "aé€", "-", "aé-€-"),
        ("(?<n>a)|(?<n>b)", "ab", "<$n>", "<a><b>"),
        ("(a)", "a", "$1x ${1}x $$1 $01 $2 ${1 $", " ax $1   ${1 $"),
        ("(a)", "a", "$18446744073709551615", ""),
        ("(a){0}(b)", "b", "$1-$2", "-b"),
        ("(?U)a+", "aa", "-", "--"),
    ] {
        let replaced = Pattern::new(pattern)?.replace_all(text, |found| found.expand(template));
        assert_eq!(replaced, expected, "{pattern}");
    }
    Ok(())
}

#[test]
fn escaped_text_matches_itself() -> Result<(), PatternError> {
    let text: String = (' '..='~').chain(['\n', 'é']).collect();
    assert!(Pattern::matcher(&Pattern::escape(&text))?.is_match(&text));
    Ok(())
}

#[test]
fn no_character_outside_the_cased_ranges_has_another_case() {
    let ranges = syntax::CASED.map(|(first, last)| ClassUnicodeRange::new(first, last));
    let mut others = ClassUnicode::new(ranges);
    others.negate();
    for range in others.ranges() {
        // Planes 2 to 16 have only ideographs, tags and private characters.
        let range = ClassUnicodeRange::new(range.start(), range.end().min('\u{1ffff}'));
        let mut folded = ClassUnicode::new([range]);
        folded.case_fold_simple();
        assert_eq!(folded.ranges(), [range]);
    }
}

#[test]
fn memory_covers_the_pattern_and_a_search() -> Result<(), PatternError> {
    let groups = "(.*)".repeat(20);
    for text in ["a", r"\pL{30}", ".{0,1000}", "(?:a?){999}", &groups] {
        let pattern = Pattern::anchored(text)?;
        pattern.captures("aaaaaaaaéé");
        let used = pattern.search(|vm, cache| vm.get_nfa().memory_usage() + cache.memory_usage());
        assert!(used < pattern.memory_bytes(), "{text}");
    }
    Ok(())
}

#[test]
fn expensive_patterns_are_refused() {
    for text in [
        "(a{999}){999}".into(),
        r"\pL{500}".into(),
        "(.*)".repeat(300),
        format!("[{}]", r"\pL".repeat(100)),
        "(".repeat(100) + &")".repeat(100),
        "a".repeat(5_000),
    ] {
        let error = Pattern::new(&text).err();
        assert_eq!(error, Some(PatternError::TooLarge), "{text:.20}");
    }
    assert!(Pattern::new(&format!("a{}", r"*\Q\E".repeat(500))).is_err());
}

#[test]
fn long_texts_match_as_they_do_without_the_dfa() -> Result<(), PatternError> {
    for (source, has_dfa) in [
        (".*/(docker|pods|snap)/.*", true),
        (r"(?i).*\bZÜRICH$", true),
        (r"/*\pL{30}", false),
    ] {
        for pattern in [Pattern::new(source)?, Pattern::matcher(source)?] {
            for end in [
                "",
                "pods/a\nb",
                "pod/",
                "zürich",
                "azürich",
                &"é".repeat(30),
            ] {
                let text = "/".repeat(100) + end;
                assert_eq!(
                    pattern.is_match(&text),
                    pattern.captures(&text).is_some(),
                    "{source} {end}"
                );
            }
            assert_eq!(
                pattern.0.dfa.get().map(Option::is_some),
                Some(has_dfa),
                "{source}"
            );
        }
    }
    Ok(())
}
