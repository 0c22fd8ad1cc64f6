# Three nodes on this machine: docker-compose up -d (image: ./dev image, or docker build -f deploy/Dockerfile -t rookery:dev .)
#
# `setup` creates keys, certificates and configuration once. Each node has its own volume and cannot read other keys.
# `ready` exits with 0 when the cluster is ready. The nodes listen on localhost:7441 to 7443, and as n1, n2, n3 on the
# same ports inside the Compose network. The administrator's package is in the volume `admin`:
#
#   docker cp "$(docker-compose ps -q ready)":/client/admin.zip . && rookery context import admin.zip
#
# All nodes share the volume `backups`. Commands name it as `folder:backups`.
#
# This file works with both Compose 1.29 and v2.
version: "3.8"

x-hardened: &hardened
  image: rookery:dev
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/tmp:mode=1777,size=16m"]

x-node: &node
  <<: *hardened
  depends_on:
    setup:
      condition: service_completed_successfully
  environment:
    ROOKERY_TASKS__FOLDERS__BACKUPS__PATH: /var/backups/rookery
  pids_limit: 512
  mem_limit: 2g
  ulimits:
    nofile: 16384
  stop_grace_period: 15s

services:
  setup:
    <<: *hardened
    command:
      - init
      - --if-missing
      - --out=/setup
      - --data=/var/lib/rookery
      - --node=n1=localhost:7441,n1:7444
      - --node=n2=localhost:7442,n2:7444
      - --node=n3=localhost:7443,n3:7444
    network_mode: none
    healthcheck:
      disable: true
    volumes:
      - ca:/setup/ca
      - admin:/setup/admin
      - n1-config:/setup/n1
      - n2-config:/setup/n2
      - n3-config:/setup/n3

  n1:
    <<: *node
    hostname: n1
    ports: ["127.0.0.1:7441:7441"]
    volumes: ["n1-config:/etc/rookery:ro", "n1-data:/var/lib/rookery", "backups:/var/backups/rookery"]

  n2:
    <<: *node
    hostname: n2
    ports: ["127.0.0.1:7442:7442"]
    volumes: ["n2-config:/etc/rookery:ro", "n2-data:/var/lib/rookery", "backups:/var/backups/rookery"]

  n3:
    <<: *node
    hostname: n3
    ports: ["127.0.0.1:7443:7443"]
    volumes: ["n3-config:/etc/rookery:ro", "n3-data:/var/lib/rookery", "backups:/var/backups/rookery"]

  # Every node is healthy, reaches the others, and answers an administrator.
  ready:
    <<: *hardened
    command: ["--context-file", "/client/admin.zip", "--address", "n1:7441", "--timeout", "60s", "cluster", "status"]
    depends_on:
      n1:
        condition: service_healthy
      n2:
        condition: service_healthy
      n3:
        condition: service_healthy
    healthcheck:
      disable: true
    volumes: ["admin:/client:ro"]

volumes:
  ca:
  admin:
  backups:
  n1-config:
  n2-config:
  n3-config:
  n1-data:
  n2-data:
  n3-data:
