# Sourced by the benchmarks: starts $1 nodes of `$rookery` until the script exits. Sets `folder` and `playground`.
folder=$(mktemp -d)
export ROOKERY_CONFIG=$folder/contexts
"$rookery" dev --nodes "$1" --data "$folder/cluster" >"$folder/dev.txt" 2>&1 &
playground=$!
trap 'kill "$playground" 2>/dev/null; wait "$playground" 2>/dev/null; rm -rf "$folder"' EXIT
for _ in $(seq 120); do
  grep -q 'The cluster is ready' "$folder/dev.txt" && break
  sleep 0.5
done
