# Builds the static release binary, and sets `binary` to its path. Sourced by `./dev image` and `./dev release`.
# shellcheck shell=bash
#
# The binary is self-contained: glibc is linked statically (`crt-static`, with an explicit --target, so that
# build scripts stay dynamic). The static libstdc++ must come first and alone in its folder: otherwise the program links
# without an error and crashes.

rocksdb_library 2
studio_editor
say "building the static binary"

image_target=$cache/image-target
libstdcxx=$image_target/libstdc++
triple=$(uname -m)-unknown-linux-gnu
mkdir -p "$libstdcxx"
cp "$(g++ -print-file-name=libstdc++.a)" "$libstdcxx/"

# A new SOURCE_DATE_EPOCH would make cargo compile the C libraries and most crates again, after each commit.
for step in --lib --bins; do
  [ $step = --lib ] || linkable
  CARGO_TARGET_DIR=$image_target RUSTFLAGS="-C target-feature=+crt-static -L native=$libstdcxx" \
    env -u SOURCE_DATE_EPOCH cargo build --locked --release -p rookery --target "$triple" $step
done
binary=$image_target/$triple/release/rookery
