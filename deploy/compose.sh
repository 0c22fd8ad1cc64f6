# Shared code of the Compose tests. Source it with the project name, the call timeout and the Compose files as
# arguments. Sets `rookery`, `compose` and `folder`, and removes the containers on exit.
#
# ROOKERY_BIN is the client binary to use on the host. The default is the one that `./dev image` built.
rookery=${ROOKERY_BIN:-${ROOKERY_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/rookery}/image-target/context/rookery}
if command -v docker-compose >/dev/null; then compose=(docker-compose); else compose=(docker compose); fi
compose+=(-p "$1-$$")
call_timeout=$2
for file in "${@:3}"; do compose+=(-f "$file"); done
folder=$(mktemp -d)
finish() {
  status=$?
  if [ $status -ne 0 ]; then "${compose[@]}" logs --tail 30 || true; fi
  "${compose[@]}" down -v -t 5 >/dev/null 2>&1 || true
  rm -rf "$folder"
  exit $status
}
trap finish EXIT

step() { printf '== %s\n' "$*"; }
fail() { printf 'FAILED: %s\n' "$*"; exit 1; }
through() { # NODE ARGUMENTS...: runs rookery as the Cluster Admin, connected only to this node
  local port=744${1#n}
  shift
  "$rookery" --context-file "$folder/admin.zip" --address "localhost:$port" --timeout "$call_timeout" "$@"
}
healthy() { # waits until all nodes and replicas are running, and prints the status
  for _ in $(seq 10); do through n1 cluster status >/dev/null 2>&1 && break; done
  through n1 cluster status || fail "the cluster is degraded"
}
up() { # starts the cluster, waits until it is ready, and copies admin.zip to $folder
  local ready status
  "${compose[@]}" up -d 2>&1 | tail -n 3
  ready=$("${compose[@]}" ps -q ready)
  status=$(timeout 120 docker wait "$ready") || fail "the cluster was not ready within 120 s"
  [ "$status" = 0 ] || fail "the readiness check exited with $status"
  docker cp "$ready:/client/admin.zip" "$folder/admin.zip"
}
