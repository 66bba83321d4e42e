//! The order in which a driver runs its tasks, and how they end.

use super::*;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::Wake;
use tokio::sync::oneshot;

#[tokio::test]
async fn a_woken_task_runs_before_the_tasks_of_other_groups() {
    let (driver, order) = (Driver::start(), Arc::new(Mutex::new(Vec::new())));
    let (mut senders, mut tasks) = (Vec::new(), Vec::new());
    for group in 0..3 {
        let ((sender, receiver), order) = (oneshot::channel(), order.clone());
        senders.push(sender);
        tasks.push(driver.spawn(receiver.map(move |_| order.lock().push((group, "second")))));
    }
    driver.spawn(async {}).await.expect("the tasks above are waiting");
    for (group, sender) in senders.into_iter().enumerate() {
        let order = order.clone();
        tasks.push(driver.for_shard(ShardId(group as u64)).spawn(async move {
            sender.send(()).expect("the second task is waiting");
            order.lock().push((group, "first"));
        }));
    }
    futures::future::try_join_all(tasks).await.expect("no task fails");
    let expected: Vec<_> = (0..3).flat_map(|group| [(group, "first"), (group, "second")]).collect();
    assert_eq!(*order.lock(), expected);
}

#[tokio::test]
async fn the_ready_tasks_of_a_shard_run_together_and_keep_their_order_beyond_one_chain() {
    let (driver, order) = (Driver::start(), Arc::new(Mutex::new(Vec::new())));
    let tasks = (0..50).flat_map(|number| [(7, number), (3, number)]).map(|(shard, number)| {
        let order = order.clone();
        driver.for_shard(ShardId(shard)).spawn(async move { order.lock().push((shard, number)) })
    });
    futures::future::try_join_all(tasks.collect::<Vec<_>>()).await.expect("no task fails");
    let chains = [(7, 0..32), (3, 0..32), (7, 32..50), (3, 32..50)];
    let expected = chains.into_iter().flat_map(|(shard, numbers)| numbers.map(move |number| (shard, number)));
    assert_eq!(*order.lock(), expected.collect::<Vec<_>>());
}

#[tokio::test]
async fn a_deferred_waker_is_woken_once_after_the_turn_and_immediately_outside_a_turn() {
    struct Count(AtomicUsize);
    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }
    let count = Arc::new(Count(AtomicUsize::new(0)));
    let waker = Arc::new(Waker::from(count.clone()));
    let (seen, deferred) = (count.clone(), waker.clone());
    let during = Driver::start().spawn(async move {
        (0..5).for_each(|_| defer(&deferred));
        seen.0.load(SeqCst)
    });
    assert_eq!(during.await, Ok(0));
    assert_eq!(count.0.load(SeqCst), 1);
    defer(&waker);
    assert_eq!(count.0.load(SeqCst), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_collector_gets_the_output_of_a_turn_together() {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let (waiting, is_waiting) = oneshot::channel();
    let collector = tokio::spawn(after_turn(async move {
        let mut output = Vec::new();
        let signal = async { waiting.send(()).expect("the test is waiting") };
        tokio::join!(biased; receiver.recv_many(&mut output, 10), signal);
        output
    }));
    is_waiting.await.expect("the collector has started");
    let producer = Driver::start().spawn(async move {
        for number in 0..3 {
            sender.send(number).expect("the collector is waiting");
            // This gives a collector that was woken early the time to run.
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    });
    assert_eq!(collector.await.expect("no panic"), [0, 1, 2]);
    producer.await.expect("no panic");
}

#[tokio::test]
async fn a_task_that_always_has_input_starves_neither_its_driver_nor_the_runtime() {
    let (driver, is_done) = (Driver::start(), Arc::new(AtomicBool::new(false)));
    let seen = is_done.clone();
    let busy = driver.spawn(async move { while !cooperative(|_| Poll::Ready(seen.load(SeqCst))).await {} });
    assert_eq!(driver.spawn(tokio::spawn(async { 7 })).await.expect("no panic").ok(), Some(7));
    is_done.store(true, SeqCst);
    assert_eq!(busy.await, Ok(()));
}

#[tokio::test]
async fn new_work_follows_work_in_progress_and_keeps_its_order() {
    let (driver, (sender, mut receiver)) = (Driver::start(), tokio::sync::mpsc::unbounded_channel());
    let report = |work| {
        let sender = sender.clone();
        move || sender.send(work).expect("the test is waiting")
    };
    (0..40).for_each(|number| driver.admit(report(("new", number))));
    driver.run_soon(report(("in progress", 0)));
    assert_eq!(receiver.recv().await, Some(("in progress", 0)));
    for number in 0..40 {
        assert_eq!(receiver.recv().await, Some(("new", number)));
    }
}

#[tokio::test]
async fn a_panic_ends_one_task_and_a_dropped_task_is_cancelled() {
    let driver = Driver::start();
    assert_eq!(driver.spawn(async { panic!("expected") }).await, Err::<(), _>(JoinError::Panicked));
    driver.run_soon(|| panic!("expected"));
    let (sender, receiver) = oneshot::channel::<()>();
    drop(driver.spawn(std::future::pending().map(move |()| drop(sender))));
    assert!(receiver.await.is_err());
    assert_eq!(driver.spawn(async { 7 }).await, Ok(7));
}

#[tokio::test]
async fn a_driver_ends_after_its_last_handle_and_its_last_task() {
    let (driver, (sender, receiver)) = (Driver::start(), oneshot::channel());
    let task = driver.adopt(async { spawn_on_current(receiver).ok() }).await.expect("there is a driver");
    assert!(spawn_on_current(async {}).is_err());
    let scheduler = Arc::downgrade(&driver.0.0);
    drop(driver);
    tokio::task::yield_now().await;
    sender.send(7).expect("the task is still waiting");
    assert_eq!(task.await, Ok(Ok(7)));
    tokio::task::yield_now().await;
    assert!(scheduler.upgrade().is_none());
}

#[test]
fn waiting_tasks_are_dropped_with_the_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let (driver, held) = (runtime.block_on(async { Driver::start() }), Arc::new(()));
    let ((sender, receiver), owned) = (oneshot::channel::<()>(), held.clone());
    // The task owns the only channel that could wake it.
    driver.spawn(receiver.map(move |_| drop((sender, owned)))).detach();
    runtime.block_on(driver.spawn(async {})).expect("the task above is waiting");
    assert_eq!(Arc::strong_count(&held), 2);
    drop(runtime);
    assert_eq!(Arc::strong_count(&held), 1);
    assert_eq!(driver.spawn(async {}).now_or_never(), Some(Err(JoinError::Cancelled)));
}
