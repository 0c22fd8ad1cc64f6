name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

# The jobs run in Debian 12, because ./dev installs Debian packages. The containers are privileged, because the tests
# create namespaces and mount file systems.
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      options: --init --privileged --shm-size 1g
    env:
      # This build is used once, so incremental state and line tables are not worth their time and disk space.
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_DEBUG: 0
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup component add clippy rustfmt
      - run: ./dev deny
      - run: ./dev test

  release:
    if: github.event_name != 'pull_request'
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      options: --init --privileged
      # The runner's own client matches its Docker engine, whose socket is mounted into every job container.
      volumes:
        - /usr/bin/docker:/usr/bin/docker:ro
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: docker version
      - run: git config --global --add safe.directory "$PWD"
      - run: ./dev release
      - run: ./dev release-test
      - uses: actions/upload-artifact@v4
        with:
          name: rookery-${{ github.sha }}
          path: dist/
          if-no-files-found: error
