# Builds the image rookery-fault-proxy:dev FROM scratch: the test proxy, which implements the Toxiproxy API.
# Sourced by `./dev image chaos`, after deploy/static.sh, whose folders it uses.
# shellcheck shell=bash

# The proxy only copies bytes, so it is not worth an optimised build of the test library.
CARGO_TARGET_DIR=$image_target RUSTFLAGS="-C target-feature=+crt-static -L native=$libstdcxx" \
  cargo build --locked --profile demo -p cluster-tests --no-default-features --features faults --bin fault-proxy --target "$triple"

proxy_context=$image_target/fault-proxy-context
rm -rf "$proxy_context"
mkdir -p "$proxy_context"
cp "$image_target/$triple/demo/fault-proxy" "$proxy_context/fault-proxy"
strip "$proxy_context/fault-proxy"
"$proxy_context/fault-proxy" --version >/dev/null || { say "the static fault proxy does not run"; exit 1; }
docker build -q -f deploy/Dockerfile.fault-proxy -t rookery-fault-proxy:dev "$proxy_context" >/dev/null
say "rookery-fault-proxy:dev is $(docker image inspect -f '{{.Size}}' rookery-fault-proxy:dev | awk '{printf "%.0f MB", $1/1e6}')"
