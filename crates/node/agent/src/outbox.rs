use std::sync::Arc;

use tokio::sync::mpsc::UnboundedSender;

/// The channel through which a subsystem reports to the agent's loop. It knows only its own type of event, and nothing of the loop.
pub(crate) struct Outbox<T>(Arc<dyn Fn(T) + Send + Sync>);

impl<T: 'static> Outbox<T> {
    /// Creates an outbox that sends what `wrap` makes of each event.
    pub(crate) fn new<E: Send + 'static>(sender: &UnboundedSender<E>, wrap: fn(T) -> E) -> Self {
        let sender = sender.clone();
        // Sending fails only once the loop has exited, which also aborts the subsystems' tasks.
        Self(Arc::new(move |event| drop(sender.send(wrap(event)))))
    }

    pub(crate) fn send(&self, event: T) {
        (self.0)(event);
    }
}

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> std::fmt::Debug for Outbox<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Outbox")
    }
}
