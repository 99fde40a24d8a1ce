//! Settings at run time.
