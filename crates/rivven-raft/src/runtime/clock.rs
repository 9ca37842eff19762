//! Clock of a node's consensus core: tokio's clock, or in simulation one that runs faster or slower.
//!
//! An instant is a tokio instant, so instants of different nodes and tasks can be compared. The speed of the clock
//! only changes how long the time between two instants is.

use std::{
    ops::{Add, AddAssign, Sub, SubAssign},
    time::Duration,
};

use tokio::time::Instant;

use super::scope::current_clock_speed;

/// Instant whose distance to others is measured by the clock of the current node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeInstant(Instant);

impl NodeInstant {
    pub(crate) const fn from_tokio(instant: Instant) -> Self {
        Self(instant)
    }

    /// The instant for tokio's timers.
    pub(crate) const fn to_tokio(self) -> Instant {
        self.0
    }
}

impl openraft_rt::Instant for NodeInstant {
    fn now() -> Self {
        Self::from_tokio(Instant::now())
    }

    fn checked_add(&self, later: Duration) -> Option<Self> {
        let later = current_clock_speed().real_time(later);
        self.to_tokio().checked_add(later).map(Self::from_tokio)
    }

    fn checked_sub(&self, earlier: Duration) -> Option<Self> {
        let earlier = current_clock_speed().real_time(earlier);
        self.to_tokio().checked_sub(earlier).map(Self::from_tokio)
    }
}

impl Add<Duration> for NodeInstant {
    type Output = Self;

    fn add(self, later: Duration) -> Self {
        Self(self.0 + current_clock_speed().real_time(later))
    }
}

impl AddAssign<Duration> for NodeInstant {
    fn add_assign(&mut self, later: Duration) {
        *self = *self + later;
    }
}

impl Sub<Duration> for NodeInstant {
    type Output = Self;

    fn sub(self, earlier: Duration) -> Self {
        Self(self.0 - current_clock_speed().real_time(earlier))
    }
}

impl SubAssign<Duration> for NodeInstant {
    fn sub_assign(&mut self, earlier: Duration) {
        *self = *self - earlier;
    }
}

impl Sub<Self> for NodeInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        current_clock_speed().measured_time(self.0 - earlier.0)
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::{AsyncRuntime, Instant as _};
    use rivven_transport_rpc::TaskGroup;

    use super::*;
    use crate::runtime::{
        NodeRuntime,
        scope::{ClockSpeed, NodeScope},
    };

    #[test]
    fn a_clock_takes_what_it_counts_and_counts_what_it_takes() {
        let second = Duration::from_secs(1);
        assert_eq!(ClockSpeed::TRUE.real_time(second), second);
        assert_eq!(ClockSpeed::percent(50).real_time(second), Duration::from_secs(2));
        assert_eq!(
            ClockSpeed::percent(125).real_time(second),
            Duration::from_millis(800)
        );
        assert_eq!(ClockSpeed::percent(0), ClockSpeed::percent(1));
        for percent in [1, 90, 109, 100, 10_000] {
            let speed = ClockSpeed::percent(percent);
            let again = speed.measured_time(speed.real_time(second));
            let late = again.checked_sub(second).unwrap();
            assert!(late < Duration::from_micros(1), "{percent}: {again:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_clock_lets_everything_of_its_node_take_longer() {
        let scope = NodeScope::new(TaskGroup::current(), 1).with_clock_speed(ClockSpeed::percent(50));
        let real = Instant::now();
        let nested = async {
            let begun = NodeInstant::now();
            NodeRuntime::sleep(Duration::from_millis(100)).await;
            NodeRuntime::sleep_until(NodeInstant::now() + Duration::from_millis(50)).await;
            let waits = std::future::pending::<()>();
            assert!(
                NodeRuntime::timeout(Duration::from_millis(50), waits)
                    .await
                    .is_err()
            );
            (begun, begun.elapsed())
        };
        let (begun, counted) = scope
            .run(async { NodeRuntime::spawn(nested).await.unwrap() })
            .await;
        assert_eq!(counted, Duration::from_millis(200));
        assert_eq!(real.elapsed(), Duration::from_millis(400));
        // Outside of the node real time applies.
        assert_eq!(begun.elapsed(), Duration::from_millis(400));
    }
}
