//! Progress output on standard error: one line per event, and a live status line on a terminal.

use crate::traffic::Traffic;
use std::{
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

/// Refresh interval of the status line.
const INTERVAL: Duration = Duration::from_millis(80);
/// Minimum time without a packet that is shown as an ongoing gap.
const SILENCE: Duration = Duration::from_millis(20);

/// The progress display.
pub(crate) struct Progress {
    terminal: bool,
    drawn: Option<Instant>,
}

/// Contents of the status line.
pub(crate) struct StatusLine<'a> {
    /// The active member and its epoch, if any.
    pub(crate) active: Option<(&'a str, u32)>,
    /// Kills so far, and the planned total.
    pub(crate) kills: (usize, usize),
    /// The gap of the last kill.
    pub(crate) gap: Option<Duration>,
    /// The traffic, once there is some.
    pub(crate) traffic: Option<&'a Traffic>,
}

impl StatusLine<'_> {
    fn line(&self) -> String {
        let traffic = self.traffic.map(|t| (t.counts(), t.silence()));
        let silence = traffic.map(|(_, silence)| silence);
        let active = match self.active {
            Some((name, epoch)) => format!("{name} (epoch {epoch})"),
            None => "nobody".to_owned(),
        };
        let gap = match (silence.filter(|s| *s >= SILENCE), self.gap) {
            (Some(silence), _) => format!("  gap: {} ms so far", silence.as_millis()),
            (None, Some(gap)) => format!("  gap: {} ms", gap.as_millis()),
            (None, None) => String::new(),
        };
        let packets = traffic
            .map(|((sent, arrived), _)| format!("  packets: {sent} sent, {arrived} arrived"));
        let (killed, kills) = self.kills;
        let packets = packets.unwrap_or_default();
        format!("active: {active}  kills: {killed}/{kills}{gap}{packets}")
    }
}

impl Progress {
    /// Without `status_line`, only events are shown, also on a terminal.
    pub(crate) fn new(status_line: bool) -> Self {
        Self {
            terminal: status_line && io::stderr().is_terminal(),
            drawn: None,
        }
    }

    /// Prints an event.
    pub(crate) fn event(&mut self, text: &str) {
        self.clear();
        let _ = writeln!(io::stderr(), "{text}");
    }

    /// Redraws the status line if it is due.
    pub(crate) fn tick(&mut self, scene: &StatusLine<'_>) {
        if !self.terminal || self.drawn.is_some_and(|d| d.elapsed() < INTERVAL) {
            return;
        }
        // Return to the first column, clear the line, and print with line wrapping disabled.
        let _ = write!(io::stderr(), "\r\x1b[2K\x1b[?7l{}\x1b[?7h", scene.line());
        let _ = io::stderr().flush();
        self.drawn = Some(Instant::now());
    }

    /// Removes the status line.
    pub(crate) fn clear(&mut self) {
        if self.drawn.take().is_some() {
            let _ = write!(io::stderr(), "\r\x1b[2K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_says_who_is_active_and_how_long_the_last_gap_was() {
        let mut scene = StatusLine {
            active: Some(("m2", 3)),
            kills: (1, 4),
            gap: Some(Duration::from_micros(147_900)),
            traffic: None,
        };
        let line = "active: m2 (epoch 3)  kills: 1/4  gap: 147 ms";
        assert_eq!(scene.line(), line);
        scene.active = None;
        scene.gap = None;
        assert_eq!(scene.line(), "active: nobody  kills: 1/4");
    }
}
