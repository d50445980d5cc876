//! The binary operators, and how they are written.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Atan2,
    BitAnd,
    BitOr,
    BitXor,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    And,
    Or,
    Unless,
}

/// The precedence of `+` and `-`.
pub(crate) const SUM: u8 = 4;
/// The precedence of `^`, which is the highest.
pub(crate) const POWER: u8 = 6;

/// Each operator with its text and its precedence. A higher one binds more tightly.
pub(crate) const OPERATORS: [(Operator, &str, u8); 19] = [
    (Operator::Or, "or", 1),
    (Operator::And, "and", 2),
    (Operator::Unless, "unless", 2),
    (Operator::Equal, "==", 3),
    (Operator::NotEqual, "!=", 3),
    (Operator::LessOrEqual, "<=", 3),
    (Operator::Less, "<", 3),
    (Operator::GreaterOrEqual, ">=", 3),
    (Operator::Greater, ">", 3),
    (Operator::Add, "+", SUM),
    (Operator::Subtract, "-", SUM),
    (Operator::Multiply, "*", 5),
    (Operator::Divide, "/", 5),
    (Operator::Modulo, "%", 5),
    (Operator::Atan2, "atan2", 5),
    (Operator::BitAnd, "bitand", 5),
    (Operator::BitOr, "bitor", 5),
    (Operator::BitXor, "bitxor", 5),
    (Operator::Power, "^", POWER),
];

impl Operator {
    pub(crate) fn is_comparison(self) -> bool {
        use Operator::*;
        matches!(
            self,
            Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual
        )
    }
}
