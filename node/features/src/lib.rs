//! Has no code. Its manifest gives third-party crates the same features in every test build.

#![forbid(unsafe_code)]
