//! Restoring, moving and failing over volumes.
