//! The queue of a listener's idle connections. A full listener evicts the connection that has been
//! idle longest, to make room for a new one.

use std::{
    future::Future,
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Waker},
};

use ferry_layers::internal::lock;
use tokio::sync::futures::Notified;

use super::Clients;

/// A connection's place in the queue of idle connections. Dropping it leaves the queue.
pub(crate) struct Idle<'a> {
    clients: &'a Clients,
    /// `None` only once this is being dropped.
    notified: Option<Pin<Box<Notified<'a>>>>,
    evicted: bool,
}

impl<'a> Idle<'a> {
    pub(crate) fn new(clients: &'a Clients) -> Self {
        let mut notified = Box::pin(clients.evict.notified());
        let mut idle = lock(&clients.idle);
        *idle += 1;
        notified.as_mut().enable(); // joins the queue now, not at the first poll
        drop(idle);
        Self {
            clients,
            notified: Some(notified),
            evicted: false,
        }
    }

    /// Returns whether the connection has been asked to close. If not, `cx` is woken when it is.
    pub(crate) fn is_evicted(&mut self, cx: &mut Context<'_>) -> bool {
        if let (false, Some(notified)) = (self.evicted, &mut self.notified) {
            self.evicted = notified.as_mut().poll(cx).is_ready();
        }
        self.evicted
    }
}

impl Drop for Idle<'_> {
    fn drop(&mut self) {
        // Poll once more. If the connection was just evicted, `evict_idle` has already decremented
        // the count. Polling also consumes the notification, which would otherwise pass on and
        // evict the next connection.
        let known = self.evicted;
        let mut idle = lock(&self.clients.idle);
        if !self.is_evicted(&mut Context::from_waker(Waker::noop())) {
            *idle -= 1;
        } else if !known {
            self.clients.leaving.fetch_sub(1, Relaxed); // it has a new call, so it stays open
        }
        self.notified = None; // leave the queue while the lock is still held
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ferry_policy::Guards;

    use super::{
        super::{ClientConnection, tests::clients},
        *,
    };

    #[tokio::test]
    async fn who_has_been_idle_longest_makes_room() {
        let guards = Arc::new(Guards::default());
        let (clients, _accepted) = clients(&guards, 3);
        assert!(!clients.evict_idle(), "nobody is idle");
        let mut cx = Context::from_waker(Waker::noop());
        let (busy, mut first, mut second) = (
            Idle::new(&clients),
            Idle::new(&clients),
            Idle::new(&clients),
        );
        assert!(!first.is_evicted(&mut cx) && !second.is_evicted(&mut cx));
        drop(busy);
        assert!(clients.evict_idle());
        assert!(first.is_evicted(&mut cx) && !second.is_evicted(&mut cx));
        drop(first);
        assert!(clients.evict_idle() && !clients.evict_idle(), "one is left");
        assert!(second.is_evicted(&mut cx));
    }

    #[tokio::test]
    async fn who_was_asked_to_make_room_and_has_not_left_still_counts() {
        let of = |max_connections| {
            Arc::new(Guards {
                max_connections,
                ..Guards::default()
            })
        };
        let guards = of(4);
        let clients = Clients::of_a_test();
        let mut cx = Context::from_waker(Waker::noop());
        let admit = || (Idle::new(&clients), clients.admit("a client".into(), of(4)));
        let mut open = Vec::new();
        let mut hear = |open: &mut Vec<(Idle<'_>, Arc<ClientConnection>)>| {
            for (idle, accepted) in open {
                if idle.is_evicted(&mut cx) {
                    accepted.start_leaving();
                }
            }
        };
        // Connections arrive in waves, and none of them ever closes.
        for wave in 1..=3 {
            let come = |open: &usize| clients.has_room(*open, &guards);
            let came = (open.len()..100).take_while(come).count();
            open.extend((0..came).map(|_| admit()));
            hear(&mut open);
            assert_eq!(open.len(), guards.most_open().min(4 * wave), "{wave}");
        }
        // Each connection that does close makes room for one more.
        open.remove(0);
        assert!(clients.has_room(open.len(), &guards));
        assert!(!clients.has_room(open.len() + 1, &guards));
        hear(&mut open);
        drop(open);
        // If the bound is lowered, an idle connection can still be evicted to make room.
        let mut open: Vec<_> = (0..20).map(|_| admit()).collect();
        assert!(clients.has_room(open.len(), &of(2)));
        hear(&mut open);
        drop(open);
        assert_eq!(clients.leaving.load(Relaxed), 0);
    }

    #[tokio::test]
    async fn one_that_is_evicted_as_it_has_a_call_again_takes_no_other_with_it() {
        let (clients, _accepted) = clients(&Arc::default(), 2);
        let mut cx = Context::from_waker(Waker::noop());
        let busy_again = Idle::new(&clients);
        assert!(clients.evict_idle());
        drop(busy_again);
        let mut idle = Idle::new(&clients);
        assert!(
            !idle.is_evicted(&mut cx),
            "it is not the one that was asked"
        );
        assert!(
            clients.evict_idle() && !clients.evict_idle(),
            "there is one"
        );
        assert!(idle.is_evicted(&mut cx));
    }
}
