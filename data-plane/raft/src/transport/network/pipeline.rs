//! Keeps several appends to one peer in flight, and returns their results in order.
//!
//! `StreamExt::buffered` does the same, but it wakes its own task after each new future. That costs a second pass through
//! openraft's replication loop for every append.

use futures::stream::{self, Stream, StreamExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::Poll;

/// Takes up to `len_max` futures ahead. Only the oldest is polled, so each must be under way before its first poll.
pub(super) fn pipelined<F: Future>(
    started: impl Stream<Item = F>,
    len_max: usize,
) -> impl Stream<Item = F::Output> {
    let (mut started, mut in_flight) = (Box::pin(started.fuse()), VecDeque::<Pin<Box<F>>>::new());
    stream::poll_fn(move |context| {
        loop {
            if let Some(Poll::Ready(result)) =
                in_flight.front_mut().map(|oldest| oldest.as_mut().poll(context))
            {
                in_flight.pop_front();
                return Poll::Ready(Some(result));
            }
            let has_polled_oldest = !in_flight.is_empty();
            while in_flight.len() < len_max
                && let Poll::Ready(Some(future)) = started.poll_next_unpin(context)
            {
                in_flight.push_back(Box::pin(future));
            }
            if in_flight.is_empty() && started.is_done() {
                return Poll::Ready(None);
            }
            if has_polled_oldest || in_flight.is_empty() {
                return Poll::Pending;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::cell::Cell;
    use tokio::sync::oneshot;

    #[test]
    fn results_keep_their_order_and_the_number_in_flight_is_bounded() {
        let (mut senders, receivers): (Vec<_>, Vec<_>) = (0..5).map(|_| oneshot::channel()).unzip();
        let taken = Cell::new(0);
        let mut results = pipelined(stream::iter(receivers).inspect(|_| taken.set(taken.get() + 1)), 3);
        let mut answer = |number| senders.pop().map(|sender| sender.send(number));
        (1..5).rev().for_each(|number| assert_eq!(answer(number), Some(Ok(()))));
        assert_eq!((results.next().now_or_never(), taken.get()), (None, 3));
        assert_eq!(answer(0), Some(Ok(())));
        assert_eq!(results.collect::<Vec<_>>().now_or_never(), Some((0..5).map(Ok).collect()));
    }
}
