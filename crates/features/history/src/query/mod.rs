//! Cluster-wide queries, which run on the node that the client is connected to.

mod archive;
mod events;
mod gather;
mod probes;
mod processes;
mod range;
mod report;
mod scope;
mod sql;
mod why;

use peermon_runtime::Context;

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, range::serve);
    cx.router.call(cx, events::serve);
    cx.router.call(cx, processes::serve);
    cx.router.call(cx, report::serve);
    cx.router.call(cx, why::serve);
    cx.router.call(&sql::Engine::new(cx), sql::Engine::serve);
}
