//! OTLP, with real receivers.
