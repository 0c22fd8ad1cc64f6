# The cluster of docker-compose.yml with a fault proxy in each directed link between two nodes:
#
#   docker-compose -f docker-compose.yml -f docker-compose.chaos.yml up -d
#
# A node dials a peer through `toxiproxy`, at port 21000 + 10 × its own number + the peer's; deploy/chaos-test.sh creates the
# proxies with the HTTP API (localhost:8474) and runs a short schedule through it.
version: "3.8"

services:
  toxiproxy:
    # The official image. TOXIPROXY_IMAGE selects a newer one, or rookery-fault-proxy:dev from `./dev image chaos`.
    image: ${TOXIPROXY_IMAGE:-shopify/toxiproxy:2.1.4}
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    pids_limit: 128
    ports: ["127.0.0.1:8474:8474"]

  n1:
    environment:
      ROOKERY_PEERS__N2__DIAL: toxiproxy:21012
      ROOKERY_PEERS__N3__DIAL: toxiproxy:21013
      ROOKERY_RAFT__SNAPSHOT_AFTER_ENTRIES: "50"

  n2:
    environment:
      ROOKERY_PEERS__N1__DIAL: toxiproxy:21021
      ROOKERY_PEERS__N3__DIAL: toxiproxy:21023
      ROOKERY_RAFT__SNAPSHOT_AFTER_ENTRIES: "50"

  n3:
    environment:
      ROOKERY_PEERS__N1__DIAL: toxiproxy:21031
      ROOKERY_PEERS__N2__DIAL: toxiproxy:21032
      ROOKERY_RAFT__SNAPSHOT_AFTER_ENTRIES: "50"
