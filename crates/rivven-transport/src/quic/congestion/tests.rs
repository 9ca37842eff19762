//! Senders that always have data, on a simulated path with one bottleneck.

use std::collections::BTreeMap;

use rivven_types::internal::SplitMix64;

use super::*;
use crate::limits::LOSS_AFTER_ROUND_TRIPS;

const RUN: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct Path {
    mbit: f64,
    /// Round trips in the first and the second half of the run.
    round_trip_ms: [u64; 2],
    jitter_ms: u64,
    /// Longest queue; further packets are dropped.
    buffer_ms: u64,
    loss: f64,
    senders: usize,
}

const PLAIN: Path = Path {
    mbit: 20.0,
    round_trip_ms: [60, 60],
    jitter_ms: 0,
    buffer_ms: 5_000,
    loss: 0.0,
    senders: 1,
};

#[derive(Debug, Default)]
struct Outcome {
    /// Share of the capacity that the slowest sender used, of its fair part.
    used: f64,
    /// Share of the packets that the bottleneck dropped.
    dropped: f64,
    longest_queue: Duration,
}

struct Sender {
    window: Window,
    in_flight: f64,
    round_trip: Duration,
    delivered: f64,
}

/// QUIC would otherwise never send again.
#[test]
fn the_smallest_window_has_room_for_jumbo_frames() {
    let now = tokio::time::Instant::now().into_std();
    let mut window = Window::new(now, now);
    window.on_mtu_update(6_500);
    window.on_congestion_event(now, now, true, 6_500);
    assert!(window.window() > 2 * 6_500);
}

fn run(path: Path) -> Outcome {
    let ms = Duration::from_millis;
    let start = tokio::time::Instant::now().into_std();
    let sender = |_| Sender {
        window: Window::new(start, start),
        in_flight: 0.0,
        round_trip: ms(path.round_trip_ms[0]),
        delivered: 0.0,
    };
    let mut senders: Vec<_> = (0..path.senders).map(sender).collect();
    let mut chance = SplitMix64::of_link(1, 1, 2);
    let per_packet = Duration::from_secs_f64(PACKET * 8.0 / (path.mbit * 1e6));
    let mut now = start;
    let mut busy = start;
    let mut packets = 0_u32;
    let mut outcome = Outcome::default();
    // Sender, sending time and fate of each packet, by the time at which its sender learns of it.
    let mut flight = BTreeMap::new();
    while now < start + RUN {
        let round_trip = ms(path.round_trip_ms[usize::from(now > start + RUN / 2)]);
        for (index, sender) in senders.iter_mut().enumerate() {
            while sender.in_flight + PACKET <= sender.window.window() as f64 {
                let queue = busy.saturating_duration_since(now);
                let dropped = queue > ms(path.buffer_ms);
                busy = busy.max(now) + per_packet * u32::from(!dropped);
                let is_gone = chance.happens(path.loss) || dropped;
                let jitter = chance.up_to(ms(path.jitter_ms));
                // QUIC also gives up a packet that is only late, once later packets have overtaken it by enough.
                let allowed_delay = sender.round_trip.mul_f32(LOSS_AFTER_ROUND_TRIPS - 1.0);
                let lost = is_gone || jitter > ms(path.jitter_ms) / 2 + allowed_delay;
                let known = busy + round_trip + jitter;
                let known = known + round_trip.mul_f32(LOSS_AFTER_ROUND_TRIPS - 1.0) * u32::from(is_gone);
                flight.insert((known, packets), (index, now, lost));
                (sender.in_flight, packets) = (sender.in_flight + PACKET, packets + 1);
                outcome.dropped += f64::from(u8::from(dropped));
                outcome.longest_queue = outcome.longest_queue.max(queue);
            }
        }
        let ((at, _), (index, sent, lost)) = flight.pop_first().unwrap();
        let sender = &mut senders[index];
        (now, sender.in_flight) = (at, sender.in_flight - PACKET);
        if lost {
            sender.window.lost(now, sent, PACKET);
        } else {
            sender.round_trip = (sender.round_trip * 7 + (now - sent)) / 8;
            sender.delivered += per_packet.div_duration_f64(RUN) * path.senders as f64;
            sender.window.acked(now, sent, PACKET, true, sender.round_trip);
        }
    }
    outcome.used = senders.iter().map(|sender| sender.delivered).fold(1.0, f64::min);
    outcome.dropped /= f64::from(packets);
    outcome
}

#[test]
fn the_link_is_used_and_its_queue_stays_short() {
    let thin = Path {
        mbit: 2.0,
        round_trip_ms: [1, 1],
        ..PLAIN
    };
    let far = Path {
        round_trip_ms: [300, 300],
        ..PLAIN
    };
    let lossy = Path { loss: 0.01, ..PLAIN };
    // Path, least share that each sender uses, longest queue in ms.
    let cases = [
        (PLAIN, 0.9, 100),
        (thin, 0.9, 150),
        (Path { senders: 2, ..thin }, 0.7, 250),
        (Path { senders: 2, ..PLAIN }, 0.3, 150),
        (far, 0.75, 350),
        (lossy, 0.85, 100),
        (
            Path {
                jitter_ms: 20,
                ..lossy
            },
            0.85,
            100,
        ),
        (
            Path {
                round_trip_ms: [4, 4],
                jitter_ms: 32,
                ..PLAIN
            },
            0.85,
            150,
        ),
        (
            Path {
                buffer_ms: 5,
                ..PLAIN
            },
            0.65,
            10,
        ),
        (
            Path {
                round_trip_ms: [1, 150],
                ..PLAIN
            },
            0.8,
            250,
        ),
    ];
    let is_wrong = |(path, used, queue_ms): (Path, f64, u128)| {
        let outcome = run(path);
        println!("{path:?}: {outcome:?}");
        outcome.used < used || outcome.longest_queue.as_millis() > queue_ms || outcome.dropped > 0.05
    };
    assert_eq!(cases.map(is_wrong), [false; 10]);
}

#[test]
fn an_unused_window_neither_grows_nor_stays_large() {
    let start = tokio::time::Instant::now().into_std();
    let round_trip = Duration::from_millis(50);
    for (size, expected) in [(INITIAL_WINDOW, INITIAL_WINDOW), (1e6, IDLE_WINDOW)] {
        let mut window = Window {
            size,
            ..Window::new(start, start)
        };
        for beat in 0..100 {
            let sent = start + round_trip * 2 * beat;
            window.acked(sent + round_trip, sent, 100.0, false, round_trip);
        }
        assert_eq!(window.size, expected);
    }
}
