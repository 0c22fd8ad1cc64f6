//! Code shared by the fuzz programs. The fuzz targets themselves are in `rookery::fuzzing`.

#![cfg(feature = "programs")]

use std::{env, fs, path::Path};

pub use libfuzzer_sys::fuzz_target;
use rookery::fuzzing::{self, Target};

/// Defines the fuzz program for one target.
#[macro_export]
macro_rules! program {
    ($name:literal) => {
        $crate::fuzz_target!(
            init: $crate::write_seeds($name),
            |bytes: &[u8]| {
                static BODY: std::sync::LazyLock<fn(&[u8]) -> bool> =
                    std::sync::LazyLock::new(|| $crate::target($name).run);
                BODY(bytes);
            }
        );
    };
}

/// Returns the target with this name.
#[must_use]
pub fn target(name: &str) -> &'static Target {
    fuzzing::target(name).expect("a target of this name")
}

/// Writes a target's seed inputs to the folder named by the environment variable `FUZZ_SEEDS`, before libFuzzer reads
/// that folder. Does nothing if the variable is not set.
pub fn write_seeds(name: &str) {
    let Some(folder) = env::var_os("FUZZ_SEEDS") else { return };
    for (number, seed) in (target(name).seeds)().iter().enumerate() {
        let path = Path::new(&folder).join(format!("seed-{number}"));
        fs::write(path, seed).expect("a seed can be written");
    }
}
