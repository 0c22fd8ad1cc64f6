//! Moves the expensive steps of a call off the shared runtime.
//!
//! A step is one poll of the call's task. It is light, and runs on the shared runtime, unless
//! 1. the code has announced it with [`heavy_step`] or [`heavy_call`], or
//! 2. the certificate's light calls would together fill the runtime's queue: their number times their average step
//!    exceeds [`limits::LIGHT_BACKLOG_MAX`] for each core. This also covers work that was not announced.
//!
//! A call counts from before its task is queued until the task ends. Otherwise a burst of calls that each end in their
//! first step would never be seen.
//!
//! A heavy step waits for a [`Turn`](super::Turn) of the certificate.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Poll, ready},
    time::{Duration, Instant},
};

use super::Account;
use crate::limits;

/// The weight of the newest step in the moving average is one divided by this number.
const AVERAGED_STEPS: u64 = 32;

tokio::task_local! {
    static CALL: RefCell<Call>;
}

/// The call that the current task serves.
#[derive(Default)]
struct Call {
    account: Option<Arc<Account>>,
    is_heavy: bool,
    is_next_step_heavy: bool,
}

impl Call {
    fn new(account: Arc<Account>) -> Self {
        account.light_calls.fetch_add(1, Relaxed);
        Self { account: Some(account), is_heavy: false, is_next_step_heavy: false }
    }

    /// Returns the account if the next step needs a turn.
    fn next_step(&mut self) -> Option<Arc<Account>> {
        let account = self.account.as_ref()?;
        let backlog_ns =
            account.step_ns.load(Relaxed).saturating_mul(account.light_calls.load(Relaxed) as u64);
        let backlog = Duration::from_nanos(backlog_ns / super::cores() as u64);
        if backlog > limits::LIGHT_BACKLOG_MAX {
            self.make_heavy();
        }
        let is_heavy = std::mem::take(&mut self.is_next_step_heavy) || self.is_heavy;
        self.account.as_ref().filter(|_| is_heavy).cloned()
    }

    fn note_light_step(&self, time: Duration) {
        let Some(account) = &self.account else { return };
        account.has_light_step.store(true, Relaxed);
        // The cap keeps one call light, so that the average can fall again. A lost update does no harm.
        let step_ns = u64::try_from(time.min(limits::LIGHT_BACKLOG_MAX).as_nanos()).unwrap_or(0);
        let average = account.step_ns.load(Relaxed);
        account.step_ns.store((average * (AVERAGED_STEPS - 1) + step_ns) / AVERAGED_STEPS, Relaxed);
    }

    /// Also removes the call from [`Account::light_calls`].
    fn make_heavy(&mut self) {
        if !std::mem::replace(&mut self.is_heavy, true)
            && let Some(account) = &self.account
        {
            account.light_calls.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.make_heavy();
    }
}

fn with_call<T>(change: impl FnOnce(&mut Call) -> T) -> Option<T> {
    CALL.try_with(|call| change(&mut call.borrow_mut())).ok()
}

/// Runs the task of a call, and its heavy steps in turns. Must be the only such wrapper in its task.
pub async fn metered<F: Future>(task: F) -> F::Output {
    let mut task = pin!(task);
    let mut waiting = None;
    let steps = poll_fn(|context| {
        if waiting.is_none() {
            waiting = with_call(Call::next_step).flatten().map(|it| Box::pin(it.turn()));
        }
        let Some(turn) = &mut waiting else {
            let began = Instant::now();
            let step = task.as_mut().poll(context);
            with_call(|call| call.note_light_step(began.elapsed()));
            return step;
        };
        let turn = ready!(turn.as_mut().poll(context));
        waiting = None;
        turn.run(|_turn| task.as_mut().poll(context))
    });
    CALL.scope(RefCell::default(), steps).await
}

/// Counts a call of `account` at once. The result runs `handler` in a [`metered`] task, and charges the rest of that
/// task to the account, for example the sending of a stream. Work without an account is not limited.
pub fn begin_call<F: Future>(
    account: Option<Arc<Account>>,
    handler: F,
) -> impl Future<Output = F::Output> {
    let call = account.map(Call::new).unwrap_or_default();
    async move {
        with_call(|current| *current = call);
        if with_call(Call::next_step).flatten().is_some() {
            end_step().await;
        }
        handler.await
    }
}

/// Prepares a part of the current call to run as a task of its own.
pub fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    metered(begin_call(with_call(|call| call.account.clone()).flatten(), task))
}

/// Makes the code from here to the next wait a heavy step. Only yields outside of a [`metered`] task.
pub async fn heavy_step() {
    with_call(|call| call.is_next_step_heavy = true);
    end_step().await;
}

/// Makes all remaining steps of the call heavy.
pub async fn heavy_call() {
    with_call(Call::make_heavy);
    end_step().await;
}

async fn end_step() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt as _;
    use tokio::{sync::Semaphore, time::timeout};

    use super::*;

    const SOON: Duration = Duration::from_secs(20);

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn heavy_steps_leave_the_only_worker_free() {
        for is_whole_call in [false, true] {
            let (release, released) = mpsc::channel();
            let call = tokio::spawn(metered(begin_call(Some(Account::new(1)), async move {
                if is_whole_call {
                    heavy_call().await;
                    tokio::task::yield_now().await;
                } else {
                    heavy_step().await;
                }
                tokio::spawn(async move { release.send(()) });
                released.recv_timeout(SOON)
            })));
            assert_eq!(call.await.unwrap(), Ok(()));
        }
    }

    #[test]
    fn burst_of_calls_that_end_in_their_first_step_leaves_the_runtime() {
        let account = Account::new(0); // It never gets a turn.
        let call = || {
            let step = async { std::thread::sleep(Duration::from_millis(2)) };
            Box::pin(metered(begin_call(Some(account.clone()), step)))
        };
        let mut calls = Vec::from_iter((0..500 * crate::cpu::cores()).map(|_| call()));
        let light = calls.iter_mut().filter_map(|call| call.now_or_never()).count();
        assert!(light < calls.len() / 4, "{light} calls ran on the runtime");
    }

    #[tokio::test]
    async fn calls_beyond_the_backlog_of_a_certificate_wait_for_turns() {
        let account = Account::new(0); // It never gets a turn.
        let (started, end) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
        let light_max = 10 * crate::cpu::cores();
        let step_ns = u64::try_from(limits::LIGHT_BACKLOG_MAX.as_nanos() / 10).unwrap();
        let mut calls = Vec::new();
        for _ in 0..3 * light_max {
            account.step_ns.store(step_ns, Relaxed);
            let (started, end) = (started.clone(), end.clone());
            let mut call = Box::pin(metered(begin_call(Some(account.clone()), async move {
                started.add_permits(1);
                drop(end.acquire().await);
            })));
            assert!(futures::poll!(&mut call).is_pending());
            calls.push(call);
        }
        assert_eq!(started.available_permits(), light_max);
        let other = metered(begin_call(Some(Account::new(0)), async {}));
        assert!(timeout(SOON, other).await.is_ok(), "other certificates are not affected");
        drop(calls);
        assert_eq!(account.light_calls.load(Relaxed), 0);
    }
}
