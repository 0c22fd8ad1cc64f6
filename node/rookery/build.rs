//! Chooses the file that `main.rs` embeds as the Studio's editor: `$ROOKERY_EDITOR_BUNDLE`, or an empty one.
//!
//! This script does not read the file. The libraries can therefore be compiled before it exists, and a changed bundle
//! rebuilds only the binary.

use std::{env, fs, io, path::PathBuf};

fn main() -> io::Result<()> {
    println!("cargo:rerun-if-env-changed=ROOKERY_EDITOR_BUNDLE");
    let empty = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default()).join("empty.js");
    fs::write(&empty, "")?;
    let bundle = env::var_os("ROOKERY_EDITOR_BUNDLE").map_or(empty, PathBuf::from);
    println!("cargo:rustc-env=EMBEDDED_EDITOR={}", bundle.display());
    Ok(())
}
