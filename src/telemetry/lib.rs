//! Exports logs, metrics and traces by OTLP.
