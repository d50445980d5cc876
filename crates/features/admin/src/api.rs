//! The requests and responses of the administration endpoints.

use peermon_api::{Call, Error, Role, Route, State};
use peermon_model::{NodeId, NodeRefs, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use utoipa::ToSchema;

/// Creates a token that lets another machine join.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Invite {
    /// Seconds until the invitation expires. The default is one day.
    pub ttl_seconds: Option<f64>,
    /// Whether any number of nodes may use it.
    #[serde(default)]
    pub reusable: bool,
    /// Whether the new node becomes an administrator.
    #[serde(default)]
    pub admin: bool,
    /// Labels for the new nodes. Their own configuration takes precedence.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The public half of a key that the client generated for the token, so that the daemon never
    /// sees the token. By default, the daemon generates the key.
    #[schema(value_type = Option<String>)]
    pub key: Option<NodeId>,
}

impl Invite {
    pub(crate) const DEFAULT_TTL_SECONDS: f64 = 86_400.0;
}

impl Call for Invite {
    type Response = NewInvitation;
    const ROUTE: Route = Route::control("invite", Role::Admin);
}

/// An invitation with its token, which cannot be retrieved later.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NewInvitation {
    /// The ID in the list of invitations.
    pub id: String,
    /// The secret argument of `peermon join`, unless the client generated its key.
    pub token: Option<String>,
    /// The cluster ID.
    #[schema(value_type = String)]
    pub cluster: NodeId,
    /// The members that the new node will contact.
    pub addresses: Vec<String>,
    /// The expiry time.
    pub expires: Timestamp,
}

/// Lists invitations, without their tokens.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListInvitations {}

impl Call for ListInvitations {
    type Response = Vec<InvitationView>;
    const ROUTE: Route = Route::query("invitations").role(Role::Admin);
}

/// Revokes an invitation. Nodes that have used it remain members.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeInvitation {
    /// The invitation's ID.
    pub id: String,
}

impl Call for RevokeInvitation {
    type Response = InvitationView;
    const ROUTE: Route = Route::control("invitations/revoke", Role::Admin);
}

/// An invitation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct InvitationView {
    /// Eight hexadecimal digits.
    pub id: String,
    /// `open`, `used`, `expired` or `revoked`.
    pub state: String,
    /// The expiry time.
    pub expires: Timestamp,
    /// Whether any number of nodes may use it.
    pub reusable: bool,
    /// Whether it admits administrators.
    pub admin: bool,
    /// The labels that it gives to its nodes.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Who created it.
    pub author: String,
    /// The names of the current members that used it.
    pub members: Vec<String>,
}

/// Joins a token's cluster, or contacts more members of the current cluster.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Join {
    /// A token printed by `peermon invite`.
    pub token: Option<String>,
    /// Additional members to contact, as `ADDRESS:PORT`.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// Switch clusters even if this node has peers or settings, which it then loses.
    #[serde(default)]
    pub force: bool,
}

impl Call for Join {
    type Response = Joined;
    const ROUTE: Route = Route::control("join", Role::Admin).timeout(Duration::from_mins(1));
}

/// The result of joining.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Joined {
    /// The addresses that gossip is now contacting.
    pub contacting: Vec<String>,
    /// Whether the node moved to another cluster.
    pub new_cluster: bool,
}

/// Lists members and their roles, including listen-only and revoked ones.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListMembers {}

impl Call for ListMembers {
    type Response = Vec<MemberView>;
    const ROUTE: Route = Route::query("members");
}

/// A current or revoked member.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// The node ID.
    #[schema(value_type = String)]
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// What the node may do.
    pub role: MemberRole,
    /// The ID of the invitation that admitted it.
    pub invitation: Option<String>,
    /// Its state, if it is in the cluster table.
    pub state: Option<State>,
    /// Whether it advertises the same settings as the local node, if it is up.
    pub synchronised: Option<bool>,
    /// Whether it is the local node.
    pub this: bool,
}

/// What a node may do in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// Reports that it holds the root secret.
    Root,
    /// May change settings, and invite and revoke members.
    Admin,
    /// May monitor.
    Member,
    /// Has the gossip key but no admission. The next key rotation excludes it.
    Unadmitted,
    /// Is excluded.
    Revoked,
}

impl MemberRole {
    /// Returns the name used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Root => "root",
            MemberRole::Admin => "admin",
            MemberRole::Member => "member",
            MemberRole::Unadmitted => "unadmitted",
            MemberRole::Revoked => "revoked",
        }
    }
}

/// Excludes a node permanently, rotates the gossip key and revokes open invitations.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Revoke {
    /// A name, or at least 4 digits of an ID.
    pub node: String,
}

impl Call for Revoke {
    type Response = Revoked;
    const ROUTE: Route = Route::control("members/revoke", Role::Admin);
}

/// The result of a revocation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Revoked {
    /// The name and short ID of the node or person.
    pub node: String,
    /// Side effects, and remaining risks that need attention.
    pub warnings: Vec<String>,
}

/// Makes a person an administrator. The client generates the key and keeps its private half.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddAdministrator {
    /// Up to 64 letters, digits, dots, dashes and underscores.
    pub name: String,
    /// An Ed25519 public key, in hexadecimal.
    #[schema(value_type = String, pattern = "^[0-9a-f]{64}$")]
    pub key: NodeId,
    /// The lowest rank that the person may get: the client's time in Unix seconds. It stops the node
    /// from placing the person above those who were added earlier.
    #[serde(default)]
    pub rank_min: u32,
}

impl AddAdministrator {
    /// Returns a request to add the person now.
    pub fn new(name: String, key: NodeId) -> AddAdministrator {
        let rank_min = peermon_runtime::now().as_seconds().ceil() as u32;
        AddAdministrator {
            name,
            key,
            rank_min,
        }
    }
}

impl Call for AddAdministrator {
    type Response = AddedAdministrator;
    const ROUTE: Route = Route::control("administrators/add", Role::Admin);
}

/// A new administrator.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AddedAdministrator {
    /// The person's name.
    pub name: String,
    /// The public key.
    #[schema(value_type = String)]
    pub id: NodeId,
    /// The ID of the cluster for which the key signs.
    #[schema(value_type = String)]
    pub cluster: NodeId,
}

/// Lists the people who are or were administrators. Each can revoke those after it.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAdministrators {}

impl Call for ListAdministrators {
    type Response = Vec<AdministratorView>;
    const ROUTE: Route = Route::query("administrators");
}

/// A person with an administrator key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AdministratorView {
    /// The person's name.
    pub name: String,
    /// The public key.
    #[schema(value_type = String)]
    pub id: NodeId,
    /// Who added the person.
    pub added_by: String,
    /// When that was.
    pub added: Timestamp,
    /// Whether the key has been revoked.
    pub revoked: bool,
}

/// Revokes a person's key permanently, with the API tokens and keys that the person created. Rotates
/// the gossip key and revokes open invitations.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeAdministrator {
    /// A name, or at least 4 digits of an ID.
    pub name: String,
    /// Whether the administrators that the person added keep their keys.
    #[serde(default)]
    pub keep_added: bool,
}

impl Call for RevokeAdministrator {
    type Response = Revoked;
    const ROUTE: Route = Route::control("administrators/revoke", Role::Admin);
}

/// Removes a dead node from the cluster table, and returns its name and short ID.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Forget {
    /// A name, or at least 4 digits of an ID.
    pub node: String,
    /// Whether to remove it even if no running node has a copy of its history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_history: bool,
}

impl Call for Forget {
    type Response = Vec<String>;
    const ROUTE: Route = Route::control("members/forget", Role::Admin);
}

/// Lists the gossip keys, oldest first and without their secrets.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListKeys {}

impl Call for ListKeys {
    type Response = Vec<GossipKey>;
    const ROUTE: Route = Route::query("keys");
}

/// Replaces the gossip key and revokes open invitations.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateKey {}

impl Call for RotateKey {
    type Response = Vec<GossipKey>;
    const ROUTE: Route = Route::control("keys/rotate", Role::Admin);
}

/// A gossip key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct GossipKey {
    /// The key ID.
    pub id: u8,
    /// Whether this node encrypts with the key.
    pub sending: bool,
    /// The number of alive nodes that have the key.
    pub held_by: usize,
    /// The number of alive nodes.
    pub total: usize,
    /// A prefix of the key's hash, for comparing keys between nodes.
    pub fingerprint: String,
}

/// Takes nodes out of placement, and returns their names. This replaces their earlier drains, except
/// for those that last longer.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// A name, node set or group.
    pub nodes: String,
    /// The explanation that users see.
    pub reason: String,
    /// The duration. By default, the drain does not expire.
    pub seconds: Option<f64>,
    /// Also silences the nodes' alerts for this long. By default, alerts continue.
    pub silence_seconds: Option<f64>,
}

impl Call for Drain {
    type Response = Vec<String>;
    const ROUTE: Route = Route::control("drain", Role::Admin);
}

/// Ends drains and the silences that were created with them, and returns the names of the nodes.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Undrain {
    /// A name, node set or group.
    pub nodes: String,
}

impl Call for Undrain {
    type Response = Vec<String>;
    const ROUTE: Route = Route::control("undrain", Role::Admin);
}

/// Lists the drained nodes.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListDrains {}

impl Call for ListDrains {
    type Response = Vec<DrainView>;
    const ROUTE: Route = Route::query("drains");
}

/// A drained node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DrainView {
    /// The node's name.
    pub node: String,
    /// The explanation.
    pub reason: String,
    /// The expiry time, if any.
    pub until: Option<Timestamp>,
    /// The end of the silence that was created with the drain, while that is in force.
    pub silenced_until: Option<Timestamp>,
    /// Who drained it, unless the node did so itself.
    pub author: Option<String>,
}

/// Sets or removes a configuration override, and returns all overrides.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetConfig {
    /// The option, such as `cpu_budget` or `labels.rack`.
    pub key: String,
    /// The value, or null to restore the local configuration.
    pub value: Option<String>,
    /// A name, node set or group, resolved once. The default is all present and future nodes.
    pub nodes: Option<String>,
}

impl Call for SetConfig {
    type Response = Vec<ConfigOverride>;
    const ROUTE: Route = Route::control("config/set", Role::Admin);
}

/// Lists the configuration overrides.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListOverrides {}

impl Call for ListOverrides {
    type Response = Vec<ConfigOverride>;
    const ROUTE: Route = Route::query("config/overrides");
}

/// A value that takes precedence over the local configuration.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigOverride {
    /// The option, such as `cpu_budget` or `labels.rack`.
    pub key: String,
    /// The value, in the syntax of the option's environment variable.
    pub value: String,
    /// The names of the nodes, or null for all.
    pub nodes: Option<BTreeSet<String>>,
    /// The IDs of the nodes that had those names. The value still applies to them after a rename.
    #[serde(default, skip_serializing_if = "NodeRefs::is_empty")]
    #[schema(required = false)]
    pub ids: NodeRefs,
}

/// Asks nodes for the options that can be changed at run time.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetConfig {
    /// An option, or a table such as `labels`. The default is all options.
    pub key: Option<String>,
    /// A name, node set or group. The default is all nodes.
    pub nodes: Option<String>,
}

impl Call for GetConfig {
    type Response = Vec<NodeConfig>;
    const ROUTE: Route = Route::query("config").timeout(Duration::from_mins(1));
}

/// One node's options.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeConfig {
    /// The node's name.
    pub node: String,
    /// Whether it uses the overrides that the local node knows.
    pub applied: bool,
    /// Why it could not be queried, or refused an override.
    pub error: Option<String>,
    /// The values in use.
    pub values: Vec<ConfigValue>,
}

/// The value of an option on one node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigValue {
    /// The option, such as `cpu_budget` or `labels.rack`.
    pub key: String,
    /// The value in use.
    pub value: String,
    /// `default`, `file`, `environment`, `flag` or `cluster`.
    pub source: String,
    /// Why the node refused an override of this option.
    pub error: Option<String>,
}

impl ConfigValue {
    /// The source of an overridden value.
    pub const CLUSTER: &str = "cluster";
}

/// Lists all cluster settings.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSettings {
    /// Include the secrets that this node can read, and the others in encrypted form. Without this,
    /// the values have placeholders.
    #[serde(default)]
    pub export: bool,
}

impl Call for ListSettings {
    type Response = Vec<SettingView>;
    const ROUTE: Route = Route::query("settings").role(Role::Admin);
}

/// Lists the settings that have secrets, grouped by the nodes that can read them.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSecrets {}

impl Call for ListSecrets {
    type Response = Vec<SecretsView>;
    const ROUTE: Route = Route::query("settings/secrets").role(Role::Admin);
}

/// Settings whose secrets have the same audience and readers.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SecretsView {
    /// Their keys, such as `alert/receiver/ops`.
    pub settings: BTreeSet<String>,
    /// Who is given the key: `stay-on` for the members that are not ephemeral, or `all`.
    #[schema(value_type = String)]
    pub audience: peermon_settings::secrets::Audience,
    /// The nodes that have the key. One that is not running is listed if it may have it.
    pub readers: BTreeSet<String>,
}

/// A cluster setting.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingView {
    /// The key, such as `drain/node7`.
    pub key: String,
    /// The value.
    pub value: serde_json::Value,
    /// Who wrote it.
    pub author: String,
    /// When it was written.
    pub time: Timestamp,
}

/// Writes cluster settings without interpreting them, and returns those that change.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportSettings {
    /// Values by key. Null deletes a setting.
    pub settings: BTreeMap<String, serde_json::Value>,
    /// Also delete all other settings, which restores an exported state.
    #[serde(default)]
    pub prune: bool,
    /// Only return what would change.
    #[serde(default)]
    pub dry_run: bool,
}

/// The effect of an import on one setting.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportedSetting {
    /// The key.
    pub key: String,
    /// `added`, `changed`, `deleted`, or `skipped` for an API token, which an import never restores.
    pub effect: String,
}

impl Call for ImportSettings {
    type Response = Vec<ImportedSetting>;
    const ROUTE: Route = Route::control("settings/import", Role::Admin);
}

/// Lists the last 1,000 administrative actions, all joins, and the latest changes that members
/// made to themselves, oldest first.
#[derive(Clone, Default, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAudit {}

impl Call for ListAudit {
    type Response = Vec<AuditEntry>;
    const ROUTE: Route = Route::query("audit").role(Role::Admin);
}

/// An administrative action.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// The time on the author's clock.
    pub time: Timestamp,
    /// The user and node.
    pub author: String,
    /// A dotted name, such as `config.set`.
    pub action: String,
    /// What the action applied to.
    pub detail: String,
}

/// Validates the duration of an invitation or a drain.
pub(crate) fn lifetime(seconds: f64) -> Result<Duration, Error> {
    if !(1.0..=3650.0 * 86_400.0).contains(&seconds) {
        return Err(Error::BadRequest(
            "the duration must be from 1s to 3650d".into(),
        ));
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// Returns whether `text` is this name, or at least 4 digits of this ID.
pub(crate) fn identifies(text: &str, id: NodeId, name: &str) -> bool {
    name == text || (text.len() >= 4 && id.to_string().starts_with(text))
}
