//! A precedence-climbing parser.

use crate::ast::{Ast, BinaryOp, COMPARISON, FUNCTIONS, Function, Node};
use crate::error::{Diagnostic, Span};
use crate::lex::{Name, Token, tokenise};
use crate::limits::{DEPTH_MAX, LENGTH_MAX, NODES_MAX};
use crate::suggest;

/// Parses `text` into a syntax tree.
pub(crate) fn parse(text: &str) -> Result<Ast, Diagnostic> {
    if text.len() > LENGTH_MAX {
        let end = text.floor_char_boundary(LENGTH_MAX);
        let message = format!(
            "the expression has {} bytes; the maximum is {LENGTH_MAX}",
            text.len()
        );
        return Err(
            Diagnostic::new(Span::new(end, end), message).hint("replace long lists with labels")
        );
    }

    let tokens = tokenise(text)?;
    let mut parser = Parser {
        tokens,
        pos: 0,
        depth: 0,
        nodes: 0,
    };
    if parser.peek() == &Token::End {
        return Err(
            Diagnostic::new(parser.span(), "empty expression").hint("example: cpu.busy < 50%")
        );
    }
    let ast = parser.expression(0)?;
    if parser.peek() != &Token::End {
        return Err(parser.unexpected_token());
    }

    // The canonical form must also be short enough to parse.
    let canonical_len = ast.to_string().len();
    if canonical_len > LENGTH_MAX {
        let message = format!(
            "in canonical form the expression has {canonical_len} bytes; the maximum is \
             {LENGTH_MAX}"
        );
        return Err(Diagnostic::new(ast.span, message).hint("replace long lists with labels"));
    }
    Ok(ast)
}

struct Parser {
    tokens: Vec<(Token, Span)>,
    pos: usize,
    depth: u32,
    nodes: usize,
}

/// Binary operators by symbol or keyword.
const OPERATORS: &[(&str, BinaryOp)] = &[
    ("||", BinaryOp::Or),
    ("or", BinaryOp::Or),
    ("&&", BinaryOp::And),
    ("and", BinaryOp::And),
    ("==", BinaryOp::Equal),
    ("!=", BinaryOp::NotEqual),
    ("<", BinaryOp::Less),
    ("<=", BinaryOp::LessEqual),
    (">", BinaryOp::Greater),
    (">=", BinaryOp::GreaterEqual),
    ("~", BinaryOp::Like),
    ("!~", BinaryOp::NotLike),
    ("+", BinaryOp::Add),
    ("-", BinaryOp::Sub),
    ("*", BinaryOp::Mul),
    ("/", BinaryOp::Div),
];

impl Parser {
    // The last token is always `End`, and `pos` never moves past it.
    fn peek(&self) -> &Token {
        &self.tokens[self.pos].0
    }

    fn span(&self) -> Span {
        self.tokens[self.pos].1
    }

    fn next(&mut self) -> (Token, Span) {
        let token = self.tokens[self.pos].clone();
        self.pos = (self.pos + 1).min(self.tokens.len() - 1);
        token
    }

    fn is_symbol(&self, symbol: &str) -> bool {
        matches!(self.peek(), Token::Symbol(s) if *s == symbol)
    }

    fn is_word(&self, word: &str) -> bool {
        matches!(self.peek(), Token::Name(n) if n.as_word() == Some(word))
    }

    fn expect(&mut self, symbol: &'static str, opening: Span) -> Result<Span, Diagnostic> {
        if self.is_symbol(symbol) {
            return Ok(self.next().1);
        }
        match self.peek() {
            Token::End => Err(Diagnostic::new(
                opening,
                format!("unclosed parenthesis: expected {symbol:?}"),
            )),
            _ => Err(self.unexpected_token()),
        }
    }

    fn operator(&self) -> Option<BinaryOp> {
        let word = match self.peek() {
            Token::Symbol(s) => s,
            Token::Name(n) => n.as_word()?,
            _ => return None,
        };
        OPERATORS.iter().find(|o| o.0 == word).map(|o| o.1)
    }

    fn new_node(&mut self, node: Node, span: Span) -> Result<Ast, Diagnostic> {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(Diagnostic::new(
                span,
                format!("the expression has more than {NODES_MAX} terms"),
            )
            .hint("replace long lists with a label or a pattern such as name ~ \"gpu-*\""));
        }
        Ok(Ast { node, span })
    }

    fn descend(&mut self, levels: u32) -> Result<(), Diagnostic> {
        self.depth += levels;
        if self.depth > DEPTH_MAX {
            return Err(Diagnostic::new(
                self.span(),
                format!("the expression is nested more than {DEPTH_MAX} deep"),
            ));
        }
        Ok(())
    }

    fn expression(&mut self, min_precedence: u8) -> Result<Ast, Diagnostic> {
        let mut left = if min_precedence <= COMPARISON && self.is_word("not") {
            // Two levels, because the canonical form is `!(...)`.
            self.descend(2)?;
            let start = self.next().1;
            let inner = self.expression(COMPARISON)?;
            self.depth -= 2;
            let span = start.to(inner.span);
            self.new_node(Node::Not(Box::new(inner)), span)?
        } else {
            self.unary()?
        };

        // Tracks a preceding comparison, to reject `a < b < c`.
        let mut compared = false;
        loop {
            let after = self.tokens.get(self.pos + 1);
            let negated = self.is_word("not")
                && matches!(after, Some((Token::Name(n), _)) if n.as_word() == Some("in"));
            let is_in = negated || self.is_word("in");
            let precedence = if is_in {
                COMPARISON
            } else {
                self.operator().map_or(0, BinaryOp::precedence)
            };
            if precedence == 0 || precedence < min_precedence {
                return Ok(left);
            }
            if precedence == COMPARISON && std::mem::replace(&mut compared, true) {
                return Err(
                    Diagnostic::new(self.span(), "comparisons cannot be chained")
                        .hint("write a < b && b < c"),
                );
            }
            if precedence < COMPARISON {
                compared = false;
            }

            let op = self.operator();
            let start = left.span;
            self.next();
            let (node, span) = match op {
                Some(op) => {
                    let right = self.expression(precedence + 1)?;
                    let span = start.to(right.span);
                    (Node::Binary(op, Box::new(left), Box::new(right)), span)
                }
                None => {
                    if negated {
                        self.next();
                    }
                    let (list, end) = self.literals()?;
                    (Node::In(Box::new(left), list, negated), start.to(end))
                }
            };
            left = self.new_node(node, span)?;
        }
    }

    fn unary(&mut self) -> Result<Ast, Diagnostic> {
        let not = self.is_symbol("!");
        if !not && !self.is_symbol("-") {
            return self.primary();
        }

        self.descend(1)?;
        let start = self.next().1;
        let inner = Box::new(self.unary()?);
        self.depth -= 1;
        let span = start.to(inner.span);
        self.new_node(
            if not {
                Node::Not(inner)
            } else {
                Node::Neg(inner)
            },
            span,
        )
    }

    fn primary(&mut self) -> Result<Ast, Diagnostic> {
        match self.peek() {
            Token::Symbol("(") => {
                self.descend(1)?;
                let start = self.next().1;
                let mut inner = self.expression(0)?;
                let end = self.expect(")", start)?;
                self.depth -= 1;
                inner.span = start.to(end);
                Ok(inner)
            }
            Token::Number(..) | Token::Text(_) => {
                let (token, span) = self.next();
                match token {
                    Token::Number(n, unit) => self.new_node(Node::Number(n, unit), span),
                    Token::Text(t) => self.new_node(Node::Text(t), span),
                    _ => Err(Diagnostic::new(span, "expected an expression")),
                }
            }
            Token::Name(name) => {
                if matches!(name.as_word(), Some("and" | "or" | "in" | "not")) {
                    return Err(self.unexpected_token());
                }
                let name = name.clone();
                let span = self.next().1;
                self.named(name, span)
            }
            _ => Err(self.unexpected_token()),
        }
    }

    /// Parses a name as a call, a boolean literal, an alias or a metric.
    fn named(&mut self, name: Name, span: Span) -> Result<Ast, Diagnostic> {
        if self.is_symbol("(") {
            return self.call(&name, span);
        }
        match name.as_word() {
            Some("true") => self.new_node(Node::Bool(true), span),
            Some("false") => self.new_node(Node::Bool(false), span),
            _ => self.new_node(Node::Name(name), span),
        }
    }

    fn call(&mut self, name: &Name, span: Span) -> Result<Ast, Diagnostic> {
        let word = name.as_word().unwrap_or("");
        let Some((_, function, min_args, max_args, usage)) = FUNCTIONS.iter().find(|f| f.0 == word)
        else {
            let error = Diagnostic::new(span, format!("unknown function {name}"));
            let nearest = suggest::nearest(&name.full(), FUNCTIONS.iter().map(|f| f.0));
            return Err(match nearest {
                Some(n) => error.hint(format!("did you mean {n}?")),
                None => error.hint(format!(
                    "available functions: {}",
                    FUNCTIONS.iter().map(|f| f.0).collect::<Vec<_>>().join(", ")
                )),
            });
        };

        self.descend(1)?;
        let open = self.next().1;
        let mut args = Vec::new();
        if !self.is_symbol(")") {
            loop {
                // A label name must not be expanded as an alias.
                let label = if *function == Function::Tag {
                    self.label()
                } else {
                    None
                };
                args.push(match label {
                    Some((name, span)) => self.new_node(Node::Name(name), span)?,
                    None => self.expression(0)?,
                });
                if !self.is_symbol(",") {
                    break;
                }
                self.next();
            }
        }
        let end = self.expect(")", open)?;
        self.depth -= 1;

        let span = span.to(end);
        if args.len() < *min_args || args.len() > *max_args {
            let given = args.len();
            let expected = if min_args == max_args {
                min_args.to_string()
            } else {
                format!("{min_args} to {max_args}")
            };
            return Err(Diagnostic::new(
                span,
                format!(
                    "{word} takes {expected} argument{}, not {given}",
                    if *max_args == 1 { "" } else { "s" }
                ),
            )
            .hint(format!("usage: {usage}")));
        }
        self.new_node(Node::Call(*function, args), span)
    }

    /// Consumes a name that forms the entire argument and is not a keyword.
    fn label(&mut self) -> Option<(Name, Span)> {
        let Token::Name(name) = self.peek() else {
            return None;
        };
        let is_keyword = matches!(
            name.as_word(),
            Some("true" | "false" | "and" | "or" | "in" | "not")
        );
        let is_last = matches!(self.tokens.get(self.pos + 1), Some((Token::Symbol(")"), _)));
        let name = name.clone();
        (is_last && !is_keyword).then(|| (name, self.next().1))
    }

    /// Parses the list after `in`.
    fn literals(&mut self) -> Result<(Vec<Ast>, Span), Diagnostic> {
        let open = self.span();
        if !self.is_symbol("(") {
            return Err(self
                .unexpected_token()
                .hint("put the list in parentheses: zone in (\"a\", \"b\")"));
        }

        self.descend(1)?;
        self.next();
        let mut items = Vec::new();
        loop {
            let item = self.unary()?;
            let literal = match &item.node {
                Node::Neg(inner) => matches!(inner.node, Node::Number(..)),
                node => matches!(node, Node::Number(..) | Node::Text(_)),
            };
            if !literal {
                let error =
                    Diagnostic::new(item.span, "lists can contain only numbers and strings");
                return Err(match &item.node {
                    Node::Name(n) => error.hint(format!("put strings in quotes: \"{}\"", n.full())),
                    _ => error,
                });
            }
            items.push(item);
            if !self.is_symbol(",") {
                break;
            }
            self.next();
        }

        let end = self.expect(")", open)?;
        self.depth -= 1;
        Ok((items, end))
    }

    /// Returns the error for an unexpected token at the current position.
    fn unexpected_token(&self) -> Diagnostic {
        let span = self.span();
        let operator = self.operator().is_some() || self.is_word("in");
        // The previous token determines whether a value or an operator was expected.
        let after_value = self.pos > 0
            && match &self.tokens[self.pos - 1].0 {
                Token::Symbol(s) => *s == ")",
                Token::Name(n) => !matches!(n.as_word(), Some("and" | "or" | "in" | "not")),
                _ => true,
            };

        match self.peek() {
            Token::End => {
                Diagnostic::new(span, "unexpected end of expression").hint("add the missing value")
            }
            Token::Symbol(")") if after_value => {
                Diagnostic::new(span, "unmatched closing parenthesis")
            }
            Token::Symbol(",") => {
                Diagnostic::new(span, "unexpected comma outside a function call or list")
                    .hint("join conditions with && or ||")
            }
            _ if operator && !after_value => Diagnostic::new(span, "expected a value"),
            Token::Symbol(_) if after_value => Diagnostic::new(span, "expected an operator"),
            Token::Symbol(_) => Diagnostic::new(span, "expected a value"),
            _ => {
                Diagnostic::new(span, "expected an operator").hint("join conditions with && or ||")
            }
        }
    }
}
