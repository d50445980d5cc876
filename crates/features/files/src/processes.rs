//! Serves the files of processes, and decides who may see their command lines.

use crate::process_reader::{CommandLines, PAGE_BYTES, Scan};
use crate::reader::{Reader, find_live_node};
use peermon_api::files::{ProcessFilesPage, ReadProcessFiles};
use peermon_api::{Call, Caller, Error, Role, Route};
use peermon_collector::{has_hidepid, local_user_id};
use peermon_model::Principal;
use peermon_model::{NodeId, ProcessPrivacy};
use peermon_options::options;
use peermon_options::syntax::{Choice, OneOf, Syntax};
use peermon_runtime::Context;
use peermon_runtime::requester;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::Duration;

/// Root and system accounts, for which only an administrator node can vouch.
const SYSTEM_UIDS: Range<u32> = 0..1000;
/// An overloaded node returns shorter pages, so that its responses still arrive in time.
const PAGE_TIME_MAX: Duration = Duration::from_millis(500);
/// Time allowed for a directory service, such as LDAP, to look up a user.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

options! {
    "enter." => pub(crate) struct Config {
        /// Who may see the arguments of this node's processes in `peermon enter`:
        /// "administrators", "off", or "owners", which adds each process's owner and trusts every
        /// member to name its users. See docs/guides/files.md.
        #[serde(with = "OneOf::<Audience>")]
        command_lines: Audience = Audience::Administrators, Reload;
    }
}

/// The value of `enter.command_lines`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Audience {
    Owners,
    Administrators,
    Off,
}

impl Choice for Audience {
    const NAMES: &[(&str, Self)] = &[
        ("owners", Audience::Owners),
        ("administrators", Audience::Administrators),
        ("off", Audience::Off),
    ];
}

#[derive(Serialize, Deserialize)]
struct PeerReadProcessFiles {
    from: u32,
    threads: bool,
    /// Who asks for command lines, according to the peer.
    viewer: Option<Viewer>,
    /// Shows that the peer is an administrator, if it holds the root secret.
    root_proof: Option<Vec<u8>>,
}

impl Call for PeerReadProcessFiles {
    type Response = ProcessFilesPage;
    const ROUTE: Route = Route::peer_binary("files/processes").costly();
}

#[derive(Clone, Serialize, Deserialize)]
struct Viewer {
    /// The name or numeric ID of a local user of the peer.
    user: Option<String>,
    has_admin_role: bool,
}

pub(crate) fn start(cx: &Context) {
    cx.router.call(cx, forward);
    cx.router.peer_call(&Reader::new(cx), serve);
}

async fn forward(
    cx: Context,
    caller: Caller,
    request: ReadProcessFiles,
) -> Result<ProcessFilesPage, Error> {
    let node = find_live_node(&cx, &request.node)?;
    let mut memory = cx.memory.for_request(&caller.principal);
    memory.grow(2 * PAGE_BYTES)?;

    let viewer = Viewer {
        has_admin_role: caller.role == Role::Admin,
        user: match caller.principal {
            Principal::User(name) => Some(name.to_string()),
            _ => None,
        },
    };
    let request = PeerReadProcessFiles {
        from: request.from,
        threads: request.threads,
        viewer: request.command_lines.then_some(viewer),
        root_proof: request
            .command_lines
            .then(|| cx.settings.root_proof())
            .flatten(),
    };
    cx.peer_call(node, &request).await
}

async fn serve(
    reader: Reader,
    peer: NodeId,
    request: PeerReadProcessFiles,
) -> Result<ProcessFilesPage, Error> {
    let cx = &reader.cx;
    let privacy = cx.host.process_privacy();
    if privacy == ProcessPrivacy::Off {
        return Ok(ProcessFilesPage::default());
    }
    let mut memory = cx.memory.for_request(&requester(peer));
    memory.grow(2 * PAGE_BYTES)?;

    let audience = cx.config::<Config>("enter").command_lines;
    let proof = request.root_proof.as_deref();
    let is_trusted_peer = peer == cx.host.id() || cx.settings.is_administrator_node(peer, proof);
    let runtime = tokio::runtime::Handle::current();
    let page = reader.run("its processes", move |root| {
        let user_id = |name: &str| {
            local_user_id(root, name).or_else(|| runtime.block_on(directory_user_id(name)))
        };
        let scan = Scan {
            names: match privacy {
                ProcessPrivacy::Auto => !has_hidepid(root),
                level => level == ProcessPrivacy::Names,
            },
            threads: request.threads,
            time_max: PAGE_TIME_MAX,
            command_lines: request.viewer.map_or(CommandLines::None, |viewer| {
                visible_command_lines(audience, &viewer, is_trusted_peer, user_id)
            }),
        };
        scan.read_page(root, request.from)
    });
    page.await
}

/// Root on an ordinary member has the admin role there, but is not an administrator of the cluster.
fn visible_command_lines(
    audience: Audience,
    viewer: &Viewer,
    is_trusted_peer: bool,
    user_id: impl FnOnce(&str) -> Option<u32>,
) -> CommandLines {
    match audience {
        Audience::Off => CommandLines::None,
        _ if viewer.has_admin_role && is_trusted_peer => CommandLines::All,
        Audience::Administrators => CommandLines::None,
        Audience::Owners => viewer
            .user
            .as_deref()
            .and_then(user_id)
            .filter(|uid| is_trusted_peer || !SYSTEM_UIDS.contains(uid))
            .map_or(CommandLines::None, CommandLines::Of),
    }
}

/// Looks up a user with `id`, because a lookup inside the daemon could not be cancelled.
async fn directory_user_id(user: &str) -> Option<u32> {
    let mut command = tokio::process::Command::new("id");
    command.args(["-u", "--", user]).kill_on_drop(true);
    let output = tokio::time::timeout(LOOKUP_TIMEOUT, command.output()).await;
    let stdout = output.ok()?.ok()?.stdout;
    str::from_utf8(&stdout).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_lines_are_for_owners_and_administrators() {
        use Audience::{Administrators, Off, Owners};
        use CommandLines::{All, None, Of};

        // The audience, the user, whether the peer is trusted, and the result.
        for (audience, user, is_trusted_peer, expected) in [
            (Owners, "0", true, All),
            (Owners, "0", false, None),
            (Owners, "33", true, Of(33)),
            (Owners, "33", false, None),
            (Owners, "1500", false, Of(1500)),
            (Owners, "unknown", true, None),
            (Administrators, "0", true, All),
            (Administrators, "0", false, None),
            (Administrators, "1500", true, None),
            (Off, "0", true, None),
        ] {
            let viewer = Viewer {
                user: Some(user.into()),
                has_admin_role: user == "0",
            };
            let user_id = |name: &str| name.parse().ok();
            let visible = visible_command_lines(audience, &viewer, is_trusted_peer, user_id);
            assert_eq!(visible, expected, "{audience:?} {user} {is_trusted_peer}");
        }
    }
}
