//! Tells whether the results of a query survive the addition of samples.
//!
//! It accepts only the forms that it can prove, and assumes that summed values are not negative.

use crate::ast::{Aggregator, Edges, Expr, Operator};

/// The way in which a value can change if samples are added.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Up,
    Down,
}

/// See [`Query::holds_with_more_samples`](crate::Query::holds_with_more_samples).
pub(crate) fn holds_with_more_samples(expr: &Expr) -> bool {
    let Expr::Binary(binary) = expr else {
        return moves(expr, Direction::Up) || moves(expr, Direction::Down);
    };
    let (left, right) = (&binary.left, &binary.right);
    match binary.operator {
        Operator::And | Operator::Or => {
            holds_with_more_samples(left) && holds_with_more_samples(right)
        }
        Operator::Greater | Operator::GreaterOrEqual => {
            moves(left, Direction::Up) && moves(right, Direction::Down)
        }
        Operator::Less | Operator::LessOrEqual => {
            moves(left, Direction::Down) && moves(right, Direction::Up)
        }
        Operator::Equal | Operator::NotEqual => [left, right]
            .iter()
            .all(|side| moves(side, Direction::Up) && moves(side, Direction::Down)),
        _ => false,
    }
}

/// Returns whether further samples can move the values of `expr` only in `direction`, or not at all.
fn moves(expr: &Expr, direction: Direction) -> bool {
    let is_up = direction == Direction::Up;
    match expr {
        Expr::Number(_) => true,
        Expr::Instant(_) | Expr::Call(..) if expr.any(&is_smoothed) => false,
        Expr::Instant(_) => true,
        Expr::Call(function, arguments) if matches!(arguments[..], [Expr::Range(..)]) => {
            match function.name {
                "changes" | "count_over_time" | "increase" | "max_over_time" | "rate"
                | "resets" | "sum_over_time" => is_up,
                "min_over_time" => !is_up,
                "present_over_time" => true,
                _ => false,
            }
        }
        Expr::Aggregate(aggregate) => match aggregate.aggregator {
            Aggregator::Sum | Aggregator::Max | Aggregator::Count => {
                is_up && moves(&aggregate.expr, direction)
            }
            Aggregator::Min => !is_up && moves(&aggregate.expr, direction),
            _ => false,
        },
        Expr::Binary(binary) => match (binary.operator, &binary.left, &binary.right) {
            (Operator::Add, left, right) => moves(left, direction) && moves(right, direction),
            (Operator::Multiply | Operator::Divide, value, Expr::Number(factor))
            | (Operator::Multiply, Expr::Number(factor), value) => {
                *factor > 0.0 && moves(value, direction)
            }
            _ => false,
        },
        _ => false,
    }
}

/// A further sample can move an interpolated value either way.
fn is_smoothed(expr: &Expr) -> bool {
    matches!(expr, Expr::Instant(one) | Expr::Range(one, _) if one.timing.edges == Some(Edges::Smoothed))
}

#[cfg(test)]
mod tests {
    use crate::Query;

    #[test]
    fn only_results_that_missing_samples_cannot_cause_hold() {
        for (text, holds) in [
            ("sum(increase(errors_total[30d])) * 2 > 5", true),
            ("up == 0 and max_over_time(load[60d]) > 8", true),
            ("min_over_time(free[60d]) < 10", true),
            ("x > 1.2 * (x offset 48d)", true),
            ("sum(x) > 1.2 * sum(x offset 48d)", false),
            ("sum(x) / sum(x offset 48d) > 1.2", false),
            ("sum(x) - sum(x offset 48d) > 100", false),
            ("avg_over_time(up[90d]) < 0.99", false),
            ("increase(backups_total[60d]) == 0", false),
            ("absent_over_time(x[60d])", false),
            ("x unless x offset 60d", false),
        ] {
            let query = Query::parse(text).expect("a query");
            assert_eq!(query.holds_with_more_samples(), holds, "{text}");
        }
    }
}
