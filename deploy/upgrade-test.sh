# Sourced by `./dev upgrade-test [COMMIT] [OPTIONS]`: upgrades a cluster from that commit to this checkout.
packages python3
if [ -n "${ROOKERY_OLD_BIN:-}" ]; then
  old=$(cd "$caller" && realpath -e "$ROOKERY_OLD_BIN")
  [[ ${1:--} == -* ]] || shift
else
  packages git
  commit=$(git rev-parse --verify --end-of-options "${1:?missing commit: name the version to upgrade from, or set ROOKERY_OLD_BIN}^{commit}")
  shift
  old=$cache/upgrades/$commit/rookery
  if [ ! -x "$old" ]; then
    # The commit builds itself in the same target folder, so only the crates of Rookery and changed dependencies are
    # compiled. This checkout then compiles its own crates again.
    say "building $commit once into $old"
    sources=$cache/upgrades/$commit/sources
    rm -rf "$sources"
    mkdir -p "$sources"
    git archive "$commit" | tar -x -m -C "$sources"
    CARGO_TARGET_DIR=$(realpath -m "$CARGO_TARGET_DIR") "$sources/dev" build
    install -s "$CARGO_TARGET_DIR/debug/rookery" "$old.partial"
    mv "$old.partial" "$old"
    rm -rf "$sources"
  fi
fi
[ -n "${ROOKERY_BIN:-}" ] || build rookery
new=$(cd "$caller" && realpath -e "${ROOKERY_BIN:-$CARGO_TARGET_DIR/debug/rookery}")
exec python3 -B cluster-tests/upgrades/rolling.py "$old" "$new" "$@"
