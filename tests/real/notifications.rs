//! Notifications, with real receivers.
