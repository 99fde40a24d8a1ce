//! `narun dev`.
