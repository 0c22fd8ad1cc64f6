# Sourced by `./dev client-bench`: the benchmark of each library against one node, so that raw calls reach the leader too.
rookery=$(cd "$caller" && realpath "${ROOKERY_BIN:-$CARGO_TARGET_DIR/release/rookery}")
[ $# -gt 0 ] || set -- python typescript
for language in "$@"; do "clients/$language/run" prepare; done
. deploy/bench-cluster.sh 1
status=0
for language in "$@"; do "clients/$language/run" bench "$folder/cluster/admin/admin.zip" || status=1; done
exit "$status"
