//! `terraform`, `helm` and `kubernetes` steps.
