//! The protocols of other tools, translated to the API.
