//! The endpoints that interpret history. They get their data only from [`crate::reading`].

mod compare;
mod report;
mod sql;
mod why;

use crate::reading::Queries;

pub(crate) fn register(queries: Queries) {
    let router = queries.cx.router.clone();
    router.call(&queries, report::serve);
    router.call(&queries, why::node::serve);
    router.peer_call(&queries, why::job::serve);
    router.call(&queries, compare::serve);
    router.call(&sql::Engine::new(queries), sql::Engine::serve);
}
