//! The reasons for which an instance of an actor in memory stops.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// It has ended by itself, or has failed.
    Ended,
    Idle,
    Move,
    /// It was started only to get the encoding of its initial state, with which a blank instance is compared later.
    Probe,
}

impl Stop {
    /// Returns whether the instance is asked for its state.
    pub(super) fn takes_state(self) -> bool {
        matches!(self, Self::Move | Self::Probe)
    }
}
