//! Golden files: expected results that have been reviewed by hand. Tests compare their results with them.
//!
//! `UPDATE_EXPECT=1` rewrites the files. Review the differences like code.

use std::path::PathBuf;

use expect_test::expect_file;

/// Returns the path of the golden file or script `name` in this crate.
#[must_use]
pub fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests").join(name)
}

/// Compares `actual` with the golden file `name`.
///
/// # Panics
/// Panics and prints the differences if the texts differ.
pub fn check(name: &str, actual: &str) {
    expect_file![path(name)].assert_eq(actual);
}
