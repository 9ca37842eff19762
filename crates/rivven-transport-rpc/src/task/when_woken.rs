//! [`when_woken`]: keeps a rare event, such as a cancellation or a long timer, off the path of a busy task.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// Awaits `rare`, and polls it only after it has woken its task.
///
/// A task polls all its futures whichever of them has woken it. For a cancellation token that takes two locks, which
/// all tasks with that token share.
pub async fn when_woken<F: Future>(rare: F) -> F::Output {
    let mut rare = pin!(rare);
    let mut alarm: Option<Arc<Alarm>> = None;
    poll_fn(|cx| {
        let is_quiet =
            |alarm: &Arc<Alarm>| !alarm.has_rung.load(Ordering::Acquire) && alarm.task.will_wake(cx.waker());
        if alarm.as_ref().is_some_and(is_quiet) {
            return Poll::Pending;
        }
        let new = Arc::new(Alarm {
            has_rung: AtomicBool::new(false),
            task: cx.waker().clone(),
        });
        alarm = Some(Arc::clone(&new));
        rare.as_mut().poll(&mut Context::from_waker(&Waker::from(new)))
    })
    .await
}

/// Waker for one poll of the rare future.
struct Alarm {
    has_rung: AtomicBool,
    task: Waker,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[derive(Default)]
    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_future_is_polled_again_only_after_its_wake_up_or_for_another_task() {
        let polls = Cell::new(0);
        let registered = RefCell::new(None);
        let mut rare = pin!(when_woken(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            registered.replace(Some(cx.waker().clone()));
            Poll::<()>::Pending
        })));
        let mut poll_thrice = |waker: &Waker| {
            for _ in 0..3 {
                assert!(rare.as_mut().poll(&mut Context::from_waker(waker)).is_pending());
            }
            polls.get()
        };
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        assert_eq!(poll_thrice(&Waker::from(Arc::new(Task::default()))), 1);
        assert_eq!(poll_thrice(&waker), 2);
        registered.take().unwrap().wake();
        assert!(task.0.load(Ordering::SeqCst));
        assert_eq!(poll_thrice(&waker), 3);
    }
}
