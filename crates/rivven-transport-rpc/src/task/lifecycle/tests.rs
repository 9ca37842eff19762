//! Phases of a [`Lifecycle`].

use tokio::time::{Instant, sleep};

use super::*;

#[tokio::test(start_paused = true)]
async fn each_phase_refuses_one_more_kind_and_only_a_drain_can_be_resumed() {
    let lifecycle = Lifecycle::default();
    let accepted = || {
        [Intake::Everything, Intake::CallsOfClients, Intake::CallsOfNodes]
            .map(|kind| lifecycle.admit(kind, "work".into()).is_some())
    };
    lifecycle.refuse_work();
    assert_eq!(accepted(), [false, true, true]);
    lifecycle.refuse_clients();
    assert_eq!(accepted(), [false, false, true]);
    lifecycle.resume();
    assert!(lifecycle.resumed().await);
    assert_eq!(accepted(), [true; 3]);

    lifecycle.stop();
    lifecycle.resume();
    lifecycle.refuse_work();
    assert!(!lifecycle.resumed().await);
    assert_eq!(accepted(), [false, false, true]);
    lifecycle.refuse_all();
    assert_eq!(accepted(), [false; 3]);
}

#[tokio::test(start_paused = true)]
async fn finishing_waits_for_earlier_work_only() {
    let lifecycle = Lifecycle::default();
    let early = lifecycle.begin("early").unwrap();
    lifecycle.stop();
    let began = Instant::now();
    let (cut, _late) = tokio::join!(biased; lifecycle.finish(FINISH_TIME), async {
        let late = lifecycle.admit(Intake::CallsOfNodes, "late".into());
        sleep(FINISH_TIME / 2).await;
        drop(early);
        late
    });
    assert_eq!((cut, began.elapsed()), (Vec::new(), FINISH_TIME / 2));
}

#[tokio::test(start_paused = true)]
async fn work_that_is_cut_is_told_and_named_once() {
    let lifecycle = Lifecycle::default();
    let stuck = ["mail", "mail", "report"].map(|name| lifecycle.begin(name).unwrap());
    lifecycle.stop();
    let (cut, ()) = tokio::join!(biased; lifecycle.finish(FINISH_TIME), stuck[0].cut());
    assert_eq!(cut, ["mail (2 times)", "report"]);
    assert!(lifecycle.finish(FINISH_TIME).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn standing_work_holds_up_a_shutdown_but_no_drain() {
    let lifecycle = Lifecycle::default();
    let _server = lifecycle.begin_standing("server");
    drop(lifecycle.begin_standing("ended"));
    lifecycle.refuse_work();
    assert!(lifecycle.unfinished(lifecycle.mark()).is_empty());
    assert!(timeout(FINISH_TIME, lifecycle.stopping()).await.is_err());

    lifecycle.stop();
    lifecycle.stopping().await;
    assert_eq!(lifecycle.finish(FINISH_TIME).await, ["server"]);
}
