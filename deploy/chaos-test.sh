#!/usr/bin/env bash
# Runs a short fault schedule on the cluster of docker-compose.yml and docker-compose.chaos.yml, through the HTTP API
# of the proxy: cut, one-way cut, latency, broken connections, a killed container, a revocation behind a cut. Exits with 0
# only if all checks pass. Requires Docker and the image of `./dev image`.
#
# The proxy is the official image of Toxiproxy. Without access to a registry, run `./dev image chaos` and set
# TOXIPROXY_IMAGE=rookery-fault-proxy:dev.
set -euo pipefail
cd "$(dirname "$0")/.."

. deploy/compose.sh rookery-chaos 4s docker-compose.yml docker-compose.chaos.yml
api=http://127.0.0.1:8474
links=(12 13 21 23 31 32)
within() { # SECONDS COMMAND...: retries the command until it succeeds
  local until=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $until ] || return 1
    sleep 0.1
  done
}
write() { # NODE ID: writes a document and records it for the final check
  through "$1" doc put sales "$2" "{\"id\":\"$2\"}" >/dev/null && echo "$2" >>"$folder/acknowledged"
}
writes() { within 8 write "$@" || fail "$1 does not accept writes: $2"; }
reads() { [ "$(through "$1" doc get sales "$2" 2>/dev/null)" = "{\"id\":\"$2\"}" ]; }
refuses() { # NODE: checks that the node refuses a read in time
  local began=$SECONDS status=0
  through "$1" doc get sales first >/dev/null 2>&1 || status=$?
  [ $status -eq 7 ] || [ $status -eq 8 ] || fail "$1 is isolated: got exit code $status, expected 7 or 8"
  [ $((SECONDS - began)) -le 6 ] || fail "$1 is isolated and took $((SECONDS - began)) s to refuse"
}
recovered() { # every node reads the document, within the guaranteed 10 s
  for node in n1 n2 n3; do within 10 reads "$node" "$1" || fail "$node does not read $1 within 10 s"; done
}

call() { # METHOD PATH [BODY]
  curl -sS -f -o /dev/null -X "$1" "$api$2" ${3:+-H 'Content-Type: application/json' -d "$3"} || fail "$1 $2"
}
toxic() { # LINK STREAM TYPE ATTRIBUTES
  call POST "/proxies/link$1/toxics" "{\"name\":\"$3_$2\",\"type\":\"$3\",\"stream\":\"$2\",\"attributes\":$4}"
}
heal() { call POST /reset; }
has_toxic() { # TYPE: whether the proxy knows this type. It refuses unknown types with status 400.
  local status
  status=$(curl -sS -o /dev/null -w '%{http_code}' -H 'Content-Type: application/json' \
    -d "{\"name\":\"probe\",\"type\":\"$1\",\"toxicity\":0}" "$api/proxies/link12/toxics") || true
  case $status in
    2??) call DELETE /proxies/link12/toxics/probe ;;
    400) return 1 ;;
    *) fail "the proxy responded to a toxic of type $1 with status $status" ;;
  esac
}
cut() { # NUMBER: drops all traffic to and from the node
  for link in "${links[@]}"; do
    case $link in
      *$1*) toxic "$link" upstream timeout '{"timeout":0}'; toxic "$link" downstream timeout '{"timeout":0}' ;;
    esac
  done
}
mute() { # NUMBER: drops the outgoing traffic of the node
  for link in "${links[@]}"; do
    case $link in
      $1?) toxic "$link" upstream timeout '{"timeout":0}' ;;
      ?$1) toxic "$link" downstream timeout '{"timeout":0}' ;;
    esac
  done
}
each() { # TYPE ATTRIBUTES: on every link, in both directions
  for link in "${links[@]}"; do
    toxic "$link" upstream "$1" "$2"
    toxic "$link" downstream "$1" "$2"
  done
}

step "start the cluster with a proxy on each directed link"
"${compose[@]}" up -d toxiproxy 2>&1 | tail -n 1
within 30 curl -sf "$api/version" || fail "the proxy does not answer"
image=$(docker inspect -f '{{.Config.Image}}' "$("${compose[@]}" ps -q toxiproxy)")
echo "proxy: $image"
proxies=
for link in "${links[@]}"; do
  proxies+="{\"name\":\"link$link\",\"listen\":\"0.0.0.0:210$link\",\"upstream\":\"n${link#?}:7444\",\"enabled\":true},"
done
call POST /populate "[${proxies%,}]"
up
within 20 through n1 db create sales || fail "cannot create the database"
writes n1 first
recovered first
"$rookery" --context-file "$folder/admin.zip" --address localhost:7441 --timeout 10s \
  cert generate reader --clearance user --db sales:r --out "$folder/reader.zip" >/dev/null
reader() { "$rookery" --context-file "$folder/reader.zip" --address "localhost:744${1#n}" --timeout 4s doc get sales first; }
within 10 reader n3 || fail "the reader is refused"
thumbprint=$("$rookery" --context-file "$folder/reader.zip" --address localhost:7441 whoami -o json |
  grep -o '"thumbprint": *"[0-9a-f]*"' | grep -o '[0-9a-f]\{64\}') || fail "whoami printed no thumbprint"

step "isolate each node in turn: the others accept writes; it refuses requests and recovers within 10 s"
for number in 1 2 3; do
  cut $number
  sleep 2.5 # Wait for the lease of the node to expire.
  refuses "n$number"
  writes "n$((number % 3 + 1))" "without-n$number"
  heal
  recovered "without-n$number"
done

step "drop the outgoing traffic of each node in turn"
for number in 1 2 3; do
  mute $number
  writes "n$((number % 3 + 1))" "mute-n$number"
  heal
  recovered "mute-n$number"
done

step "add a latency of 60 ± 30 ms on every link"
each latency '{"latency":60,"jitter":30}'
for number in 1 2 3 4 5; do writes "n$((number % 3 + 1))" "slow-$number"; done
heal
recovered slow-5

step "close connections after 20,000 bytes, then reset connections"
each limit_data '{"bytes":20000}'
for number in 1 2 3 4 5; do writes "n$((number % 3 + 1))" "cut-short-$number"; done
heal
if has_toxic reset_peer; then
  toxic 12 upstream reset_peer '{"timeout":100}'
  toxic 21 upstream reset_peer '{"timeout":100}'
else # Toxiproxy has it since 2.2.0.
  echo "NOT RUN: reset_peer: $image lacks it, so connections are closed instead" | tee -a "${ROOKERY_NOT_RUN:-/dev/null}"
  toxic 12 upstream timeout '{"timeout":100}'
  toxic 21 upstream timeout '{"timeout":100}'
fi
writes n3 resets
heal
recovered resets

step "revoke a certificate while n3 is isolated: n3 must refuse it during and after the partition"
cut 3
within 10 through n1 cert delete --yes "$thumbprint" || fail "the revocation is not acknowledged"
if reader n3 >/dev/null 2>&1; then fail "n3 accepted a revoked certificate while it was isolated"; fi
if reader n1 >/dev/null 2>&1; then fail "n1 accepted a revoked certificate"; fi
heal
until_ready=$((SECONDS + 10))
until reads n3 resets; do
  if reader n3 >/dev/null 2>&1; then fail "n3 accepted a revoked certificate while it recovered"; fi
  [ $SECONDS -lt $until_ready ] || fail "n3 did not recover within 10 s"
done
if reader n3 >/dev/null 2>&1; then fail "n3 accepted a revoked certificate after it recovered"; fi

step "kill and restart n2"
"${compose[@]}" kill n2 >/dev/null 2>&1
writes n1 without-killed
"${compose[@]}" up -d n2 >/dev/null 2>&1
within 30 reads n2 without-killed || fail "n2 did not recover"

step "verify every acknowledged write on every node"
while read -r id; do
  for node in n1 n2 n3; do reads $node "$id" || fail "$node lost $id"; done
done <"$folder/acknowledged"
healthy

step "all checks passed ($(wc -l <"$folder/acknowledged") acknowledged writes, proxy: $image)"
