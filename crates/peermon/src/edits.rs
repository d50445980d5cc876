//! The requests that change cluster settings, whose statements a client with `--admin-key` builds.

use peermon_api::{channels, hardware};
use peermon_settings::Editor;

/// A request that is missing here fails with `--admin-key`.
pub(crate) const EDITORS: &[Editor] = &[
    Editor::of::<channels::CreateChannel>(),
    Editor::of::<channels::DeleteChannel>(),
    Editor::of::<channels::SetChannel>(),
    Editor::of::<hardware::AcknowledgeFaults>(),
    Editor::of::<peermon_access::api::CreateToken>(),
    Editor::of::<peermon_access::api::RevokeToken>(),
    Editor::of::<peermon_admin::api::AddAdministrator>(),
    Editor::of::<peermon_admin::api::Drain>(),
    Editor::of::<peermon_admin::api::Forget>(),
    Editor::of::<peermon_admin::api::ImportSettings>(),
    Editor::of::<peermon_admin::api::Invite>(),
    Editor::of::<peermon_admin::api::Revoke>(),
    Editor::of::<peermon_admin::api::RevokeAdministrator>(),
    Editor::of::<peermon_admin::api::RevokeInvitation>(),
    Editor::of::<peermon_admin::api::RotateKey>(),
    Editor::of::<peermon_admin::api::SetConfig>(),
    Editor::of::<peermon_admin::api::Undrain>(),
    Editor::of::<peermon_alerts::api::ApplyAlerts>(),
    Editor::of::<peermon_alerts::api::CreateSilence>(),
    Editor::of::<peermon_alerts::api::RemoveAlertSetting>(),
    Editor::of::<peermon_dashboards::api::RemoveDashboard>(),
    Editor::of::<peermon_dashboards::api::SaveDashboard>(),
    Editor::of::<peermon_export::ApplyRemoteWrites>(),
    Editor::of::<peermon_history::api::DeleteHistory>(),
    #[cfg(feature = "wasm")]
    Editor::of::<peermon_modules::api::DeployModule>(),
    #[cfg(feature = "wasm")]
    Editor::of::<peermon_modules::api::RemoveModule>(),
    #[cfg(feature = "wasm")]
    Editor::of::<peermon_modules::api::SetModule>(),
    Editor::of::<peermon_paths::api::SetMeshSchedule>(),
    Editor::of::<peermon_sources::api::AddSource>(),
    Editor::of::<peermon_sources::api::ApplySources>(),
    Editor::of::<peermon_sources::api::RemoveSource>(),
    #[cfg(feature = "updates")]
    Editor::of::<peermon_updates::api::ApplyUpdate>(),
    #[cfg(feature = "updates")]
    Editor::of::<peermon_updates::api::CancelUpdate>(),
];
