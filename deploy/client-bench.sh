# Sourced by `./dev client-bench`: the benchmark of each library against one node, so that raw calls reach the leader too.
rookery=$(cd "$caller" && realpath "${ROOKERY_BIN:-$CARGO_TARGET_DIR/release/rookery}")
[ $# -gt 0 ] || set -- python typescript
for language in "$@"; do "clients/$language/run" prepare; done
folder=$(mktemp -d)
export ROOKERY_CONFIG=$folder/contexts
"$rookery" dev --nodes 1 --data "$folder/cluster" >"$folder/dev.txt" 2>&1 &
playground=$!
trap 'kill "$playground" 2>/dev/null; wait "$playground" 2>/dev/null; rm -rf "$folder"' EXIT
for _ in $(seq 120); do
  grep -q 'The cluster is ready' "$folder/dev.txt" && break
  sleep 0.5
done
status=0
for language in "$@"; do "clients/$language/run" bench "$folder/cluster/admin/admin.zip" || status=1; done
exit "$status"
