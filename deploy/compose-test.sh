#!/usr/bin/env bash
# Tests docker-compose.yml: the cluster becomes ready, documents written through n1 are readable through n2 and n3, a backup
# can be restored, and the cluster survives the loss of n1.
# Requires Docker and the image rookery:dev. Exits with 0 only if all checks pass.
set -euo pipefail
cd "$(dirname "$0")/.."

. deploy/compose.sh rookery-test 20s docker-compose.yml

step "start the cluster"
up

step "check container hardening"
for node in n1 n2 n3; do
  seen=$(docker inspect -f '{{.Config.User}} {{.HostConfig.ReadonlyRootfs}} {{.HostConfig.CapDrop}} {{.HostConfig.SecurityOpt}}' \
    "$("${compose[@]}" ps -q $node)")
  [ "$seen" = "65532:65532 true [ALL] [no-new-privileges:true]" ] || fail "$node runs as $seen"
done

step "write through n1, read through n2 and n3"
through n1 db create sales >/dev/null
for number in $(seq 20); do
  through n1 doc put sales "orders/$number" "{ \"number\" : $number.0 }" >/dev/null
done
for node in n2 n3; do
  for number in $(seq 20); do
    stored=$(through $node doc get sales "orders/$number")
    [ "$stored" = "{ \"number\" : $number.0 }" ] || fail "$node returned $stored for orders/$number"
  done
done

step "back up on n1, restore on n2"
"$rookery" backup key --out "$folder/backup.key" >/dev/null
through n1 backup now sales --to folder:backups --key-file "$folder/backup.key" >/dev/null
through n2 backup restore --from folder:backups --database sales --as copy --key-file "$folder/backup.key" >/dev/null
[ "$(through n3 doc get copy orders/20)" = '{ "number" : 20.0 }' ] || fail "the restored database lacks orders/20"

step "kill n1; n2 and n3 stay available"
"${compose[@]}" kill n1 >/dev/null 2>&1
through n2 doc put sales after '{"n1":"dead"}' >/dev/null || fail "n2 does not accept writes"
[ "$(through n3 doc get sales after)" = '{"n1":"dead"}' ] || fail "n3 cannot read the document"
if through n1 doc get sales after 2>/dev/null; then fail "n1 answers though it was killed"; fi

step "restart n1; setup is idempotent"
"${compose[@]}" up -d >/dev/null 2>&1
for _ in $(seq 60); do
  [ "$(through n1 doc get sales after 2>/dev/null)" = '{"n1":"dead"}' ] && break
  sleep 0.5
done
[ "$(through n1 doc get sales after)" = '{"n1":"dead"}' ] || fail "n1 did not recover"
healthy

step "all checks passed"
