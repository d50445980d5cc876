//! Property tests and mutation fuzzing of the parser and evaluator.

use super::{METRICS, TestRow, TestSchema, parse};
use crate::ast::{Ast, BinaryOp, FUNCTIONS, Function, Node};
use crate::error::Span;
use crate::lex::Name;
use crate::limits::{DEPTH_MAX, LENGTH_MAX};
use crate::{Compiled, Expression};
use peermon_model::units::UNITS;
use proptest::prelude::*;

fn any_tree() -> impl Strategy<Value = Ast> {
    let ast = |node| Ast {
        node,
        span: Span::default(),
    };
    let units = prop::option::of(0..UNITS.len())
        .prop_map(|i| i.and_then(|i| peermon_model::units::find(UNITS[i].symbol)));
    let number = prop_oneof![0u32..20, 0u32..1_000_000].prop_map(f64::from);
    let number = prop_oneof![
        number,
        0.0..1e3f64,
        prop::num::f64::POSITIVE.prop_filter("finite", |n| n.is_finite())
    ];
    let literal = (number, units).prop_map(|(n, u)| Node::Number(n, u));
    let text = "[a-z\"'\\\\ü ]{0,6}".prop_map(|t| Node::Text(t.into()));
    let name = prop_oneof![
        (0..METRICS.len()).prop_map(|i| Node::Name(Name {
            segments: METRICS[i].0.split('.').map(Into::into).collect()
        })),
        ("[a-z]{2}", "[a-z0-9.\"-]{1,4}").prop_map(|(a, b)| Node::Name(Name {
            segments: vec![format!("x{a}").into(), b.into()]
        })),
    ];
    let leaf = prop_oneof![
        literal.clone(),
        text.clone(),
        name,
        any::<bool>().prop_map(Node::Bool)
    ]
    .prop_map(ast);
    let item = prop_oneof![literal, text].prop_map(ast);

    leaf.prop_recursive(5, 60, 4, move |inner| {
        let operand = inner.clone().prop_map(Box::new);
        let list = prop::collection::vec(item.clone(), 1..4);
        let ops = (0..OPERATIONS.len(), operand.clone(), operand.clone())
            .prop_map(|(i, a, b)| Node::Binary(OPERATIONS[i], a, b));
        let calls =
            (0..FUNCTIONS.len(), prop::collection::vec(inner, 8)).prop_map(|(i, mut list)| {
                list.truncate(FUNCTIONS[i].2);
                Node::Call(FUNCTIONS[i].1, list)
            });
        prop_oneof![
            operand.clone().prop_map(Node::Neg),
            operand.clone().prop_map(Node::Not),
            ops.clone(),
            ops,
            (operand, list, any::<bool>())
                .prop_map(|(a, list, negated)| Node::In(a, list, negated)),
            calls,
        ]
        .prop_map(ast)
    })
}

const OPERATIONS: &[BinaryOp] = &[
    BinaryOp::Or,
    BinaryOp::And,
    BinaryOp::Equal,
    BinaryOp::NotEqual,
    BinaryOp::Less,
    BinaryOp::LessEqual,
    BinaryOp::Greater,
    BinaryOp::GreaterEqual,
    BinaryOp::Like,
    BinaryOp::NotLike,
    BinaryOp::Add,
    BinaryOp::Sub,
    BinaryOp::Mul,
    BinaryOp::Div,
];

/// Generates conditions over dimensionless numbers, so that most of them type-check.
fn any_condition() -> impl Strategy<Value = Ast> {
    let ast = |node| Ast {
        node,
        span: Span::default(),
    };
    let name = |n: &'static str| {
        Node::Name(Name {
            segments: n.split('.').map(Into::into).collect(),
        })
    };
    let number = prop_oneof![
        3 => prop_oneof![Just("load.1"), Just("cpu.threads"), Just("gone.number")].prop_map(name),
        1 => (0u32..4).prop_map(|n| Node::Number(f64::from(n), None)),
    ]
    .prop_map(ast)
    .prop_recursive(3, 12, 3, move |inner| {
        let operands = (
            inner.clone().prop_map(Box::new),
            inner.clone().prop_map(Box::new),
        );
        let ops = prop_oneof![
            Just(BinaryOp::Add),
            Just(BinaryOp::Sub),
            Just(BinaryOp::Mul),
            Just(BinaryOp::Div)
        ];
        let calls = prop_oneof![
            Just(Function::Min),
            Just(Function::Max),
            Just(Function::Default)
        ];
        prop_oneof![
            (ops, operands).prop_map(|(op, (a, b))| Node::Binary(op, a, b)),
            inner.clone().prop_map(|a| Node::Neg(Box::new(a))),
            (calls, inner.clone(), inner).prop_map(|(f, a, b)| Node::Call(f, vec![a, b])),
        ]
        .prop_map(ast)
    });

    let ops = prop_oneof![
        Just(BinaryOp::Less),
        Just(BinaryOp::GreaterEqual),
        Just(BinaryOp::Equal),
        Just(BinaryOp::NotEqual)
    ];
    let compared = (ops, number.clone(), number.clone())
        .prop_map(|(op, a, b)| Node::Binary(op, Box::new(a), Box::new(b)));
    let booleans = prop_oneof![Just("me"), Just("gone.truth")].prop_map(name);
    let known = number.prop_map(|n| Node::Call(Function::Known, vec![n]));
    let constant = any::<bool>().prop_map(Node::Bool);
    let leaf = prop_oneof![4 => compared, 1 => booleans, 1 => known, 1 => constant].prop_map(ast);

    leaf.prop_recursive(4, 24, 3, move |inner| {
        let ops = prop_oneof![
            Just(BinaryOp::And),
            Just(BinaryOp::Or),
            Just(BinaryOp::Equal),
            Just(BinaryOp::NotEqual)
        ];
        prop_oneof![
            4 => (ops, inner.clone(), inner.clone())
                .prop_map(|(op, a, b)| Node::Binary(op, Box::new(a), Box::new(b))),
            1 => inner.clone().prop_map(|a| Node::Not(Box::new(a))),
            1 => inner.clone().prop_map(|a| Node::Call(Function::Known, vec![a])),
            1 => prop::collection::vec(inner.clone(), 3).prop_map(|l| Node::Call(Function::If, l)),
            1 => prop::collection::vec(inner, 2).prop_map(|l| Node::Call(Function::Default, l)),
        ]
        .prop_map(ast)
    })
}

/// A result of the reference evaluator.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Value {
    Unknown,
    Number(f64),
    Bool(bool),
}

/// Evaluates a tree directly, as an oracle for the compiled program.
fn reference_eval(ast: &Ast) -> Value {
    use Value::{Bool, Number, Unknown};
    let finite = |n: f64| if n.is_finite() { Number(n) } else { Unknown };
    match &ast.node {
        Node::Number(n, _) => Number(*n),
        Node::Bool(t) => Bool(*t),
        Node::Name(n) => match &*n.full() {
            "load.1" => Number(2.0),
            "cpu.threads" => Number(8.0),
            "me" => Bool(true),
            _ => Unknown,
        },
        Node::Neg(a) => match reference_eval(a) {
            Number(n) => Number(-n),
            _ => Unknown,
        },
        Node::Not(a) => match reference_eval(a) {
            Bool(t) => Bool(!t),
            _ => Unknown,
        },
        Node::Binary(op, a, b) => match (op, reference_eval(a), reference_eval(b)) {
            (BinaryOp::And, Bool(false), _) | (BinaryOp::And, _, Bool(false)) => Bool(false),
            (BinaryOp::Or, Bool(true), _) | (BinaryOp::Or, _, Bool(true)) => Bool(true),
            (_, Unknown, _) | (_, _, Unknown) => Unknown,
            (BinaryOp::And, ..) => Bool(true),
            (BinaryOp::Or, ..) => Bool(false),
            (BinaryOp::Add, Number(a), Number(b)) => finite(a + b),
            (BinaryOp::Sub, Number(a), Number(b)) => finite(a - b),
            (BinaryOp::Mul, Number(a), Number(b)) => finite(a * b),
            (BinaryOp::Div, Number(a), Number(b)) => finite(a / b),
            (BinaryOp::Less, Number(a), Number(b)) => Bool(a < b),
            (BinaryOp::GreaterEqual, Number(a), Number(b)) => Bool(a >= b),
            (BinaryOp::Equal, a, b) => Bool(a == b),
            (BinaryOp::NotEqual, a, b) => Bool(a != b),
            other => panic!("{other:?} is never generated"),
        },
        Node::Call(f, list) => match (f, reference_eval(&list[0]), list.get(1).map(reference_eval))
        {
            (Function::Known, a, _) => Bool(a != Unknown),
            (Function::Default, Unknown, Some(b)) => b,
            (Function::Default, a, _) => a,
            (Function::Min, Number(a), Some(Number(b))) => Number(a.min(b)),
            (Function::Max, Number(a), Some(Number(b))) => Number(a.max(b)),
            (Function::If, Bool(true), Some(b)) => b,
            (Function::If, Bool(false), _) => reference_eval(&list[2]),
            _ => Unknown,
        },
        other => panic!("{other:?} is never generated"),
    }
}

/// Checks that `text` causes no panic, that errors are short, and that a valid expression
/// round-trips through its canonical form.
fn check_input(text: &str) {
    match text.parse::<Expression>() {
        Err(e) => {
            assert!(text.get(e.range()).is_some(), "{text:?} {:?}", e.range());
            assert!(e.to_string().len() < 2_000, "{e}");
        }
        Ok(e) => {
            let printed = e.to_string();
            let reparsed = parse(&printed);
            assert_eq!(e.ast, reparsed.ast, "{text:?} printed as {printed:?}");
            assert_eq!(reparsed.to_string(), printed);
            match e.compile(&TestSchema) {
                Err(e) => assert!(e.to_string().len() < 2_000, "{e}"),
                Ok(Compiled::Condition(c)) => {
                    let _ = c.evaluate(&TestRow);
                }
                Ok(Compiled::Measure(m)) => assert!(m.value(&TestRow).is_none_or(f64::is_finite)),
            }
        }
    }
}

/// Seed inputs for mutation.
const CORPUS: &[&str] = &[
    "mem.available > 4GiB && cpu.busy < 50% || age <= 250 ms",
    "not (zone in (\"a\", 'b\\'') or tag(big)) and version_at_least(os.kernel, \"6.1\")",
    "default(gone.number, 3) / max(load.1, 1, -2) >= sqrt(cpu.threads) - 1e-3",
    "label.\"gpu-type\" ~ \"a*?\" == !me && if(me, 1h, 2d) > age * 2 - 5s",
    "nic.speed > 10Gbit/s && net.rx.rate !~ 100MB/s",
];
const FRAGMENTS: &[&str] = &[
    "(",
    ")",
    "\"",
    "'",
    "\\",
    "!",
    "-",
    "not ",
    " in ",
    "known(",
    "if(",
    ",",
    "&&",
    "||",
    "==",
    "~",
    "*",
    "/",
    "/s",
    "%",
    "4",
    "1e",
    ".",
    "G",
    "é",
    "\u{0}",
    "\n",
    "mem.available",
    "zone",
    "°C",
    "9999999999999999999999",
    "true",
];

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(1_000)
    })]

    #[test]
    fn printed_tree_parses_to_same_tree(tree in any_tree()) {
        let printed = tree.to_string();
        prop_assume!(printed.len() <= LENGTH_MAX);
        match printed.parse::<Expression>() {
            Ok(e) => prop_assert_eq!(&e.ast, &tree, "{}", printed),
            // The only acceptable error is too many nested parentheses.
            Err(e) => {
                let too_deep = format!("more than {DEPTH_MAX} deep");
                prop_assert!(e.message().contains(&too_deep), "{}", e);
            }
        }
    }

    #[test]
    fn program_matches_reference_evaluator(tree in any_condition()) {
        if let Ok(c) = parse(&tree.to_string()).condition(&TestSchema) {
            let expected = match reference_eval(&tree) {
                Value::Bool(t) => Some(t),
                _ => None,
            };
            prop_assert_eq!(c.evaluate(&TestRow), expected, "{}", tree);
        }
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in "\\PC{0,60}") {
        check_input(&text);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        check_input(&String::from_utf8_lossy(&bytes));
    }

    #[test]
    fn shuffled_fragments_do_not_panic(
        indices in prop::collection::vec(0..FRAGMENTS.len(), 0..60),
    ) {
        check_input(&indices.iter().map(|i| FRAGMENTS[*i]).collect::<String>());
    }
}

/// Applies random mutations to the corpus, using a fixed seed.
#[test]
fn mutated_expressions_do_not_panic() {
    let mut state = 0x2545_f491_4f6c_dd1du64;
    let mut random_below = |n: usize| {
        // xorshift64 (Marsaglia 2003).
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state % n as u64) as usize
    };

    let mut parsed = 0;
    for round in 0..20_000 {
        let mut bytes = CORPUS[round % CORPUS.len()].as_bytes().to_vec();
        for _ in 0..=random_below(6) {
            let pos = random_below(bytes.len() + 1);
            match random_below(5) {
                0 if pos < bytes.len() => drop(bytes.remove(pos)),
                1 if pos < bytes.len() => bytes[pos] = random_below(256) as u8,
                2 => bytes.truncate(pos.max(1)),
                3 => {
                    let from = random_below(bytes.len());
                    let piece = bytes[from..(from + random_below(20)).min(bytes.len())].to_vec();
                    bytes.splice(pos..pos, piece);
                }
                _ => drop(bytes.splice(pos..pos, FRAGMENTS[random_below(FRAGMENTS.len())].bytes())),
            }
            if bytes.is_empty() {
                bytes.push(b'1');
            }
        }

        let text = String::from_utf8_lossy(&bytes);
        parsed += usize::from(text.parse::<Expression>().is_ok());
        check_input(&text);
    }

    assert!(
        parsed > 500,
        "only {parsed} mutants parsed, too few to exercise the checker"
    );
}
