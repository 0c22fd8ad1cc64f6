#!/usr/bin/env bash
# Compiles librocksdb.a into FOLDER from the sources of the pinned crate librocksdb-sys.
#
# usage: deploy/rocksdb.sh FOLDER LEVEL   (LEVEL: optimisation level, 0 to 3)
#
# The crate compiles 343 files one by one, and most of that time goes into the same headers. Here each translation unit
# includes about 30 of them, which takes a fifth of the time. Defines and flags are those of the crate's build.rs, except
# that the library is for executables only, and has no per-thread statistics.
set -euo pipefail
cd "$(dirname "$0")/.."

out=$1
level=$2
cxx=${CXX:-clang++-14}
files_per_unit=30
# Without optimisation, headers and templates dominate. A single unit takes less than half the CPU time, and 2 GB.
[ "$level" != 0 ] || files_per_unit=1000

crate=$(cargo metadata --locked --format-version 1 |
  grep -o '"manifest_path":"[^"]*/librocksdb-sys-[^"]*/Cargo.toml"' | head -n 1 | cut -d '"' -f 4)
crate=${crate%/Cargo.toml}
[ -f "$crate/rocksdb_lib_sources.txt" ] || {
  echo "the sources of librocksdb-sys are missing: cargo metadata returned '$crate'" >&2
  exit 1
}

mkdir -p "$out"
work=$(mktemp -d "$out/build.XXXXXX")
trap 'rm -rf "$work"' EXIT

# The crate has a prepared util/build_version.cc in its own folder.
grep -v '^util/build_version.cc$' "$crate/rocksdb_lib_sources.txt" | sed "s|.*|#include \"$crate/rocksdb/&\"|" |
  split --lines=$files_per_unit --numeric-suffixes --additional-suffix=.cc - "$work/unit"
cp "$crate/build_version.cc" "$work/"

flags=(
  -std=c++20 "-O$level" -fPIE -w -include cstdint
  -ffunction-sections -fdata-sections
  -I"$crate/rocksdb/include" -I"$crate/rocksdb" -I"$crate"
  -DNDEBUG=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION
  -DNPERF_CONTEXT -DNIOSTATS_CONTEXT
  -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
  -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
)
[ "$(uname -m)" = x86_64 ] && flags+=(-msse4.2 -mpclmul)

printf '%s\0' "$work"/*.cc | xargs -0 -P "$(nproc)" -I{} "$cxx" "${flags[@]}" -c {} -o {}.o
ar crs "$work/librocksdb.a" "$work"/*.o
mv "$work/librocksdb.a" "$out/"
