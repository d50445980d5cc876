//! The endpoint that frees a service's name on all nodes.

use crate::api::{ReleaseService, ReleasedService};
use crate::catalogue::Catalogue;
use crate::ownership::Owners;
use peermon_api::{Call, Caller, Error, Role, Route};
use peermon_runtime::{Context, now};
use serde::{Deserialize, Serialize};

/// Ends a member's reservation of a name.
#[derive(Serialize, Deserialize)]
pub(crate) struct EndReservation {
    pub(crate) name: String,
    /// The only owner whose reservation ends, or `None` for an administrator.
    pub(crate) owner: Option<String>,
}

impl Call for EndReservation {
    type Response = ();
    const ROUTE: Route = Route::peer("services/end-reservation");
}

pub(crate) fn start(cx: &Context, catalogue: &Catalogue) {
    cx.router.call(&(cx.clone(), catalogue.clone()), release);
}

async fn release(
    (cx, catalogue): (Context, Catalogue),
    caller: Caller,
    ReleaseService { name }: ReleaseService,
) -> Result<ReleasedService, Error> {
    catalogue.load().await;
    let request = EndReservation {
        name,
        owner: (caller.role < Role::Admin).then(|| caller.principal.to_string()),
    };
    let (name, only_owner) = (&*request.name, request.owner.as_deref());
    let is_affected = |owner: &str| only_owner.is_none_or(|only| only == owner);

    let published = catalogue.named(name, |_| true);
    let owner = match Owners::new(published.claims(now())).get(name) {
        None => return Err(Error::NotFound(format!("{name:?} has no owner"))),
        Some(first) if is_affected(first.owner) => first.owner.to_string(),
        Some(first) => {
            return Err(Error::Conflict(format!(
                "the service {name} belongs to {}; ask that user or an administrator to release it",
                first.owner
            )));
        }
    };
    if let Some(instance) = published.instances.iter().find(|i| is_affected(&i.owner)) {
        return Err(Error::Conflict(format!(
            "{} still has an instance of {name} on port {}; remove it first",
            instance.owner, instance.port
        )));
    }

    let nodes = catalogue.reserving(name, only_owner);
    for (node, result) in cx.fan_out(nodes, &request).await {
        result.map_err(|error| {
            let node = node.short();
            Error::Unavailable(format!("cannot release {name} on the node {node}: {error}"))
        })?;
        catalogue.forget_reservation(node, name, only_owner);
    }
    Ok(ReleasedService {
        name: request.name,
        owner,
    })
}
