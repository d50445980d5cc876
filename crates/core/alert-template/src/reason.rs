//! Why a message is sent.

/// Why a message is sent, as Alertmanager tells its templates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reason {
    /// The receiver knows of no firing alert in the group.
    #[default]
    First,
    /// The group has firing alerts that were not in its previous message.
    Added,
    /// Some alerts of the group have ended since its previous message, and others still fire.
    SomeResolved,
    /// All alerts of the group have ended.
    AllResolved,
    /// The group is unchanged since its previous message, and the route's repeat interval has passed.
    Repeat,
}

impl Reason {
    /// Returns Alertmanager's wording of this reason, which templates read as `.NotificationReason`.
    pub fn describe(self) -> &'static str {
        match self {
            Reason::First => "first notification",
            Reason::Added => "new alerts added",
            Reason::SomeResolved => "some alerts resolved",
            Reason::AllResolved => "all alerts resolved",
            Reason::Repeat => "repeat interval elapsed",
        }
    }
}
