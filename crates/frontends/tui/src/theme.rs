//! Colour themes, adapted to the colour depth of the terminal.

use peermon_api::thresholds::{CAPACITY, Thresholds};
use peermon_api::{AlertSeverity, State};
use ratatui::style::{Color, Modifier, Style};

/// A colour theme.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Theme {
    /// For dark backgrounds.
    #[default]
    Dark,
    /// For light backgrounds.
    Light,
    /// No colours, only text styles such as bold and reverse video.
    Plain,
}

impl Theme {
    pub(crate) fn next(self) -> Theme {
        match self {
            Theme::Dark => Theme::Light,
            Theme::Light => Theme::Plain,
            Theme::Plain => Theme::Dark,
        }
    }
}

/// The colours that a terminal supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColourDepth {
    /// Colours are unsupported or disabled.
    Mono,
    /// The 16 ANSI colours.
    Ansi16,
    /// The xterm 256-colour palette.
    Ansi256,
    /// 24-bit colour.
    TrueColour,
}

impl ColourDepth {
    /// Detects the depth from `NO_COLOR` (see no-color.org), `COLORTERM` and `TERM`. `variable`
    /// looks up an environment variable.
    pub fn detect(variable: impl Fn(&str) -> Option<String>) -> ColourDepth {
        let non_empty = |name: &str| variable(name).filter(|v| !v.is_empty());
        let term = non_empty("TERM").unwrap_or_default();
        if non_empty("NO_COLOR").is_some() || term == "dumb" {
            return ColourDepth::Mono;
        }

        match non_empty("COLORTERM").as_deref() {
            Some("truecolor" | "24bit") => ColourDepth::TrueColour,
            _ if term.ends_with("-direct") => ColourDepth::TrueColour,
            _ if term.contains("256color")
                || term.contains("kitty")
                || term.contains("alacritty") =>
            {
                ColourDepth::Ansi256
            }
            _ if term.starts_with("vt") => ColourDepth::Mono,
            _ => ColourDepth::Ansi16,
        }
    }
}

/// The purpose of a piece of text, which determines its style.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Text,
    /// Secondary text.
    Dim,
    Strong,
    /// Titles, key names and the sort column.
    Accent,
    Good,
    Warn,
    Bad,
    /// The marker of the best nodes.
    Best,
    /// The row of column headings.
    Heading,
    /// The selected row.
    Cursor,
    /// The warning that the daemon is unavailable.
    Alert,
    /// The heat map cell of a node that is down. Its colour is not on the heat scale.
    DownCell,
}

impl Role {
    /// Returns how much trouble it means that this fraction of memory or storage is in use.
    pub(crate) fn for_capacity(used: f64) -> Option<Role> {
        Role::above(used, CAPACITY)
    }

    /// Returns the role of a value that has reached one of two thresholds.
    pub(crate) fn above(value: f64, thresholds: Thresholds) -> Option<Role> {
        thresholds.severity(value).map(Role::from)
    }
}

impl From<AlertSeverity> for Role {
    fn from(severity: AlertSeverity) -> Role {
        match severity {
            AlertSeverity::Critical => Role::Bad,
            AlertSeverity::Warning => Role::Warn,
            AlertSeverity::Info => Role::Dim,
        }
    }
}

/// An RGB colour and its 16-colour fallback.
struct Swatch(u8, u8, u8, Color);

/// Maps roles and levels to styles for one theme and colour depth.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Palette {
    pub(crate) theme: Theme,
    pub(crate) depth: ColourDepth,
}

impl Palette {
    pub(crate) fn is_plain(self) -> bool {
        self.theme == Theme::Plain || self.depth == ColourDepth::Mono
    }

    pub(crate) fn style(self, role: Role) -> Style {
        let style = Style::new();
        if self.is_plain() {
            return match role {
                Role::Text | Role::Dim | Role::Good => style,
                Role::Strong | Role::Accent | Role::Best | Role::Warn | Role::Bad => {
                    style.add_modifier(Modifier::BOLD)
                }
                Role::Heading => style.add_modifier(Modifier::UNDERLINED),
                Role::Cursor | Role::Alert | Role::DownCell => {
                    style.add_modifier(Modifier::REVERSED)
                }
            };
        }

        let light = self.theme == Theme::Light;
        let fg = |dark: Swatch, on_light: Swatch| {
            style.fg(self.colour(&if light { on_light } else { dark }))
        };
        match role {
            Role::Text => style,
            Role::DownCell => style
                .bg(self.colour(&Swatch(192, 24, 192, Color::Magenta)))
                .fg(self.colour(&Swatch(255, 255, 255, Color::White)))
                .add_modifier(Modifier::BOLD),
            Role::Strong => style.add_modifier(Modifier::BOLD),
            Role::Dim => fg(
                Swatch(126, 136, 148, Color::DarkGray),
                Swatch(112, 116, 122, Color::DarkGray),
            ),
            Role::Accent => fg(
                Swatch(118, 182, 214, Color::Cyan),
                Swatch(18, 92, 150, Color::Blue),
            ),
            Role::Good => fg(
                Swatch(132, 186, 122, Color::Green),
                Swatch(36, 118, 52, Color::Green),
            ),
            Role::Warn => fg(
                Swatch(222, 180, 92, Color::Yellow),
                Swatch(160, 98, 0, Color::Yellow),
            ),
            Role::Bad => fg(
                Swatch(226, 104, 104, Color::Red),
                Swatch(184, 30, 36, Color::Red),
            ),
            Role::Best => fg(
                Swatch(240, 208, 110, Color::LightYellow),
                Swatch(150, 96, 0, Color::Magenta),
            )
            .add_modifier(Modifier::BOLD),
            Role::Heading if self.depth == ColourDepth::Ansi16 => {
                style.add_modifier(Modifier::UNDERLINED)
            }
            Role::Heading => style
                .bg(self.colour(&if light {
                    Swatch(228, 233, 239, Color::Gray)
                } else {
                    Swatch(38, 44, 54, Color::Black)
                }))
                .fg(self.colour(&if light {
                    Swatch(70, 76, 84, Color::Black)
                } else {
                    Swatch(170, 180, 192, Color::Gray)
                })),
            Role::Cursor if self.depth == ColourDepth::Ansi16 => {
                style.add_modifier(Modifier::REVERSED)
            }
            Role::Cursor => style.bg(self.colour(&if light {
                Swatch(208, 225, 242, Color::Gray)
            } else {
                Swatch(52, 64, 82, Color::Black)
            })),
            Role::Alert => style
                .bg(self.colour(&if light {
                    Swatch(196, 44, 48, Color::Red)
                } else {
                    Swatch(150, 48, 52, Color::Red)
                }))
                .fg(self.colour(&Swatch(255, 255, 255, Color::White)))
                .add_modifier(Modifier::BOLD),
        }
    }

    /// Returns the style for a membership state.
    pub(crate) fn state(self, state: State) -> Style {
        self.style(match state {
            State::Alive => Role::Good,
            State::Suspect | State::Stale => Role::Warn,
            State::Down => Role::Bad,
            State::Left | State::Off => Role::Dim,
        })
    }

    /// Returns the text style for a level from 0 (idle) to 1 (saturated).
    pub(crate) fn level(self, level: f64) -> Style {
        if self.is_plain() {
            Style::new()
        } else {
            Style::new().fg(self.colour(&self.heat(level, false)))
        }
    }

    /// Returns the style of a heat map cell: a background for `level` and a contrasting foreground.
    pub(crate) fn cell(self, level: f64) -> Style {
        if self.is_plain() {
            return Style::new();
        }

        let swatch = self.heat(level, true);
        let dark = u32::from(swatch.0) * 3 + u32::from(swatch.1) * 6 + u32::from(swatch.2) < 1250;
        let text = if dark {
            Swatch(240, 240, 240, Color::White)
        } else {
            Swatch(20, 22, 26, Color::Black)
        };
        let text = if self.depth == ColourDepth::Ansi16 {
            Color::Black
        } else {
            self.colour(&text)
        };
        Style::new().bg(self.colour(&swatch)).fg(text)
    }

    /// Returns the style of a heat map cell whose background is the colour of `role`.
    pub(crate) fn trouble_cell(self, role: Role) -> Style {
        let style = self.style(role);
        let text = match self.theme {
            Theme::Light => Swatch(255, 255, 255, Color::Black),
            _ => Swatch(20, 22, 26, Color::Black),
        };
        style
            .fg
            .map_or(style, |colour| style.bg(colour).fg(self.colour(&text)))
    }

    /// Interpolates the heat gradient, for a cell background if `cell` is set and otherwise for
    /// text. It has only blues, because a busy node is not in trouble.
    fn heat(self, level: f64, cell: bool) -> Swatch {
        let level = if level.is_finite() {
            level.clamp(0.0, 1.0)
        } else {
            0.0
        };
        let stops: [(f64, u8, u8, u8); 4] = match (self.theme, cell) {
            (Theme::Light, false) => [
                (0.0, 96, 124, 136),
                (0.5, 40, 116, 160),
                (0.8, 20, 90, 180),
                (1.0, 10, 56, 190),
            ],
            (Theme::Light, true) => [
                (0.0, 224, 234, 240),
                (0.5, 160, 200, 232),
                (0.8, 104, 164, 226),
                (1.0, 44, 110, 204),
            ],
            (_, false) => [
                (0.0, 112, 144, 156),
                (0.5, 104, 166, 208),
                (0.8, 110, 186, 240),
                (1.0, 150, 216, 255),
            ],
            (_, true) => [
                (0.0, 30, 48, 62),
                (0.5, 38, 96, 148),
                (0.8, 62, 140, 206),
                (1.0, 126, 196, 250),
            ],
        };

        let i = stops
            .iter()
            .rposition(|s| s.0 <= level)
            .unwrap_or(0)
            .min(stops.len() - 2);
        let ((a, ar, ag, ab), (b, br, bg, bb)) = (stops[i], stops[i + 1]);
        let t = (level - a) / (b - a);
        let mix = |x: u8, y: u8| (f64::from(x) + (f64::from(y) - f64::from(x)) * t).round() as u8;
        let ansi = match level {
            l if l < 0.25 && cell => Color::DarkGray,
            l if l < 0.5 => Color::LightBlue,
            l if l < 0.85 => Color::Cyan,
            _ => Color::LightCyan,
        };
        Swatch(mix(ar, br), mix(ag, bg), mix(ab, bb), ansi)
    }

    fn colour(self, swatch: &Swatch) -> Color {
        match self.depth {
            ColourDepth::TrueColour => Color::Rgb(swatch.0, swatch.1, swatch.2),
            ColourDepth::Ansi256 => Color::Indexed(nearest_ansi256(swatch)),
            ColourDepth::Ansi16 => swatch.3,
            ColourDepth::Mono => Color::Reset,
        }
    }
}

/// Returns the nearest xterm colour, from the 6x6x6 cube at index 16 or the 24 greys at index 232.
fn nearest_ansi256(swatch: &Swatch) -> u8 {
    const STEPS: [u8; 6] = [0, 95, 135, 175, 215, 255];
    let step = |c: u8| (0..6).min_by_key(|i| STEPS[*i].abs_diff(c)).unwrap_or(0);
    let distance = |r: u8, g: u8, b: u8| {
        let d = |x: u8, y: u8| u32::from(x.abs_diff(y)).pow(2);
        d(r, swatch.0) + d(g, swatch.1) + d(b, swatch.2)
    };

    let r = step(swatch.0);
    let g = step(swatch.1);
    let b = step(swatch.2);
    let mean = (u32::from(swatch.0) + u32::from(swatch.1) + u32::from(swatch.2)) / 3;
    let grey = (mean.saturating_sub(3) / 10).min(23) as u8;
    let shade = 8 + 10 * grey;
    if distance(shade, shade, shade) < distance(STEPS[r], STEPS[g], STEPS[b]) {
        232 + grey
    } else {
        (16 + 36 * r + 6 * g + b) as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_is_detected_from_environment() {
        let detect = |env: &[(&str, &str)]| {
            ColourDepth::detect(|n| env.iter().find(|v| v.0 == n).map(|v| v.1.to_string()))
        };
        for (env, expected) in [
            (
                &[("TERM", "xterm-256color"), ("COLORTERM", "truecolor")][..],
                ColourDepth::TrueColour,
            ),
            (&[("TERM", "xterm-direct")], ColourDepth::TrueColour),
            (&[("TERM", "screen-256color")], ColourDepth::Ansi256),
            (&[("TERM", "xterm")], ColourDepth::Ansi16),
            (&[("TERM", "linux"), ("COLORTERM", "")], ColourDepth::Ansi16),
            (&[("TERM", "vt100")], ColourDepth::Mono),
            (
                &[("TERM", "dumb"), ("COLORTERM", "truecolor")],
                ColourDepth::Mono,
            ),
            (
                &[("TERM", "xterm-256color"), ("NO_COLOR", "1")],
                ColourDepth::Mono,
            ),
            (
                &[("TERM", "xterm-256color"), ("NO_COLOR", "")],
                ColourDepth::Ansi256,
            ),
            (&[], ColourDepth::Ansi16),
        ] {
            assert_eq!(detect(env), expected, "{env:?}");
        }
    }

    #[test]
    fn rgb_maps_to_nearest_ansi256_colour() {
        for (swatch, expected) in [
            (Swatch(0, 0, 0, Color::Reset), 16),
            (Swatch(255, 255, 255, Color::Reset), 231),
            (Swatch(255, 0, 0, Color::Reset), 196),
            (Swatch(38, 38, 38, Color::Reset), 235),
            (Swatch(95, 135, 175, Color::Reset), 67),
        ] {
            assert_eq!(nearest_ansi256(&swatch), expected);
        }
    }

    #[test]
    fn plain_palette_uses_no_colours() {
        for palette in [
            Palette {
                theme: Theme::Plain,
                depth: ColourDepth::TrueColour,
            },
            Palette {
                theme: Theme::Dark,
                depth: ColourDepth::Mono,
            },
        ] {
            for style in [
                palette.level(1.0),
                palette.cell(1.0),
                palette.style(Role::Alert),
                palette.state(State::Down),
            ] {
                assert_eq!((style.fg, style.bg), (None, None));
            }
        }
    }
}
