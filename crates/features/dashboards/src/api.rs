//! The endpoints for dashboards.

use crate::{Dashboard, Imported};
use peermon_api::{Call, Role, Route};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Lists the saved dashboards by name.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListDashboards {}

impl Call for ListDashboards {
    type Response = Vec<DashboardSummary>;
    const ROUTE: Route = Route::query("dashboards");
}

/// The properties of a saved dashboard.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DashboardSummary {
    /// The name in its URL, `/#/dashboards/NAME`.
    pub name: String,
    /// The heading.
    pub title: String,
    /// The number of panels.
    pub panels: usize,
    /// Who saved it last.
    pub author: String,
    /// When it was saved, in Unix seconds.
    pub updated: f64,
    /// Identifies its content.
    pub revision: String,
    /// Its share of the space for dashboards.
    pub bytes: usize,
}

/// Returns a saved dashboard.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetDashboard {
    /// The dashboard's name.
    pub name: String,
}

impl Call for GetDashboard {
    type Response = SavedDashboard;
    const ROUTE: Route = Route::query("dashboards/get");
}

/// A dashboard and its properties.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SavedDashboard {
    /// The properties.
    #[serde(flatten)]
    pub summary: DashboardSummary,
    /// The content.
    pub dashboard: Dashboard,
}

/// Derives a name for a new dashboard from its title.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NameDashboard {
    /// The heading, in any script.
    pub title: String,
}

impl Call for NameDashboard {
    type Response = DashboardName;
    const ROUTE: Route = Route::query("dashboards/name");
}

/// The result of [`NameDashboard`].
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DashboardName {
    /// A name that no saved dashboard has.
    pub name: String,
}

/// Creates or replaces a dashboard on every node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveDashboard {
    /// Up to 64 lower-case letters, digits and dashes.
    pub name: String,
    /// The content.
    pub dashboard: Dashboard,
    /// Fails unless this is the current revision, or is empty and the name is unused. By default,
    /// any revision is replaced.
    pub replaces: Option<String>,
}

impl Call for SaveDashboard {
    type Response = DashboardSummary;
    const ROUTE: Route = Route::control("dashboards/save", Role::Admin);
}

/// Removes a dashboard from every node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveDashboard {
    /// The dashboard's name.
    pub name: String,
}

impl Call for RemoveDashboard {
    type Response = DashboardSummary;
    const ROUTE: Route = Route::control("dashboards/remove", Role::Admin);
}

/// Reads a dashboard file in Grafana's format or peermon's. Saves nothing.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConvertDashboard {
    /// The content of the file.
    pub text: String,
}

impl Call for ConvertDashboard {
    type Response = Imported;
    const ROUTE: Route = Route::control("dashboards/convert", Role::Admin);
}
