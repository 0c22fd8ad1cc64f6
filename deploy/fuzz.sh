# Fuzzes one target, or all of them with one on each core. Sourced by `./dev fuzz TARGET|all [SECONDS]`.
# shellcheck shell=bash
#
# The corpus is kept in node/fuzz/corpus, and failing inputs in node/fuzz/artifacts. The dev profile optimises only the
# busiest dependencies, so a changed target is rebuilt quickly.

target=${1:?missing target: use all, or a target from node/rookery/src/fuzzing.rs}
export FUZZ_SECONDS=${2:-300}

cargo_fuzz() { cargo fuzz "$1" --dev --features libfuzzer --fuzz-dir node/fuzz "${@:2}"; }

fuzz() {
  mkdir -p "node/fuzz/corpus/$1"
  FUZZ_SEEDS=$PWD/node/fuzz/corpus/$1 cargo_fuzz run "$1" -- \
    -max_total_time="$FUZZ_SECONDS" -max_len=65536 -timeout=60 -rss_limit_mb=4096 -print_final_stats=1
}

# Prints one line, and keeps the output of libFuzzer in a file.
fuzz_quietly() {
  local log=$CARGO_TARGET_DIR/$1.log
  fuzz "$1" >"$log" 2>&1 || { echo "$1: FAILED, see $log"; return 1; }
  echo "$1: $(sed -n 's/^Done //p' "$log")"
}

rocksdb_library
if ! command -v cargo-fuzz >/dev/null; then
  say "installing cargo-fuzz"
  CARGO_TARGET_DIR="$cache/cargo-fuzz-build" cargo install --locked --debug cargo-fuzz >&2
  rm -rf "$cache/cargo-fuzz-build"
fi
linkable

# RUSTC_BOOTSTRAP enables the unstable instrumentation flags on the stable compiler.
export CARGO_TARGET_DIR=$CARGO_TARGET_DIR-fuzz RUSTC_BOOTSTRAP=1
if [ "$target" = all ]; then
  cargo_fuzz build
  say "fuzzing each target for $FUZZ_SECONDS seconds"
  export -f cargo_fuzz fuzz fuzz_quietly
  cargo fuzz list --fuzz-dir node/fuzz | xargs -n 1 -P "$(nproc)" bash -c 'fuzz_quietly "$0"'
else
  fuzz "$target"
fi
