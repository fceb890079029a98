//! Notices that a link has died silently, without any traffic on links that are idle.
//!
//! Both ends tick at the interval of pings. The end that has accepted the link sends an empty frame at each tick before which it has
//! read something. So the end that has dialled can expect to hear something soon after each write, however long a call or a frame takes.

/// The dialling end waits for this many ticks, about as long as for the response to a ping.
const SILENT_TICKS_MAX: u32 = 5;
/// After its last frame, the dialling end sends empty frames for this many ticks. What it has heard since that frame may have been
/// sent before the frame was lost.
const TRAILING_TICKS: u32 = 5;
/// Later it sends one at this interval, so that firewalls keep the connection.
const IDLE_TICKS: u32 = 50;
/// The accepting end closes a link on which it has read nothing for this many ticks.
const ABANDONED_TICKS: u32 = 3 * IDLE_TICKS;

/// Which end of a link this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Dialling,
    Accepting,
}

/// What has happened on a link since the last tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    /// Any bytes have arrived.
    pub has_read: bool,
    /// A frame with content was sent.
    pub has_sent: bool,
}

/// What to do at a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Nothing,
    SendEmptyFrame,
    Close,
}

pub(super) struct Watchdog {
    end: End,
    /// Ticks since the last frame with content was sent.
    idle_ticks: u32,
    /// Ticks for which this end has expected to read something, and has not. `None`: it expects nothing.
    silent_ticks: Option<u32>,
}

impl Watchdog {
    pub(super) fn new(end: End) -> Self {
        Self { end, idle_ticks: TRAILING_TICKS, silent_ticks: None }
    }

    pub(super) fn on_tick(&mut self, traffic: Traffic) -> Action {
        self.silent_ticks = self.silent_ticks.filter(|_| !traffic.has_read).map(|ticks| ticks + 1);
        self.idle_ticks = if traffic.has_sent { 0 } else { self.idle_ticks.wrapping_add(1) };
        let (sends, limit) = match self.end {
            End::Dialling => (
                self.idle_ticks < TRAILING_TICKS || self.idle_ticks.is_multiple_of(IDLE_TICKS),
                SILENT_TICKS_MAX,
            ),
            End::Accepting => (traffic.has_read, ABANDONED_TICKS),
        };
        if sends || self.end == End::Accepting {
            self.silent_ticks.get_or_insert(0);
        }
        if self.silent_ticks >= Some(limit) {
            Action::Close
        } else if sends {
            Action::SendEmptyFrame
        } else {
            Action::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a link on which the dialling end sends a frame before tick 10, and which loses everything from tick `cut` on. Returns the
    /// ticks at which the dialling end sends empty frames, and the first tick at which each end closes the link.
    fn play(cut: u32) -> (Vec<u32>, [Option<u32>; 2]) {
        let mut ends = [End::Dialling, End::Accepting].map(Watchdog::new);
        let mut actions = [Action::Nothing; 2];
        let mut empty_frames = Vec::new();
        let mut closed = [None; 2];
        for tick in 0..300 {
            let has_sent = tick == 10;
            let [to_accepting, to_dialling] =
                actions.map(|action| action == Action::SendEmptyFrame && tick < cut);
            actions = [
                ends[0].on_tick(Traffic { has_read: to_dialling, has_sent }),
                ends[1]
                    .on_tick(Traffic { has_read: to_accepting || (has_sent && tick < cut), has_sent: false }),
            ];
            empty_frames.extend((actions[0] == Action::SendEmptyFrame).then_some(tick));
            for (closed, action) in closed.iter_mut().zip(actions) {
                *closed = closed.or((action == Action::Close).then_some(tick));
            }
        }
        (empty_frames, closed)
    }

    #[test]
    fn an_idle_link_stays_open_with_few_frames() {
        assert_eq!(play(u32::MAX), (vec![10, 11, 12, 13, 14, 60, 110, 160, 210, 260], [None, None]));
    }

    #[test]
    fn a_lost_frame_closes_the_link_soon() {
        assert_eq!(play(10).1[0], Some(15));
    }

    #[test]
    fn both_ends_close_an_idle_link_that_has_died() {
        assert_eq!(play(100).1, [Some(115), Some(211)]);
    }
}
