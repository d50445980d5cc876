//! Why a message is sent.

/// Why a message is sent, as Alertmanager tells its templates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reason {
    /// The receiver knows of no firing alert in the group.
    #[default]
    First,
    /// More alerts fire.
    Added,
    /// Some alerts have ended.
    SomeResolved,
    /// No alert fires any more.
    AllResolved,
    /// Nothing has changed.
    Repeat,
}

impl Reason {
    /// Returns Alertmanager's text.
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
