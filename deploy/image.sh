# Builds the container image $image FROM scratch, from the static binary $binary. Sourced by `./dev image` and
# `./dev release`.
# shellcheck shell=bash

context=$cache/image-target/context
rm -rf "$context"
mkdir -p "$context"
# Mount points. Only folders below the copied one keep their mode.
for folder in etc/rookery var/lib/rookery var/backups/rookery setup/ca setup/admin setup/n1 setup/n2 setup/n3; do
  mkdir -p "$context/rootfs/$folder"
  chmod 0700 "$context/rootfs/$folder"
done
if [ -n "${image_documents:-}" ]; then
  install -D -m 644 -t "$context/rootfs/usr/share/doc/rookery" "$image_documents"/{licences.txt,sbom.cdx.json}
fi
cp "$binary" "$context/rookery"
strip "$context/rookery"
"$context/rookery" --version >/dev/null || { say "the static binary does not run"; exit 1; }

if ! docker info >/dev/null 2>&1; then
  say "cannot connect to Docker; the build context is in $context (build it with deploy/Dockerfile.binary)"
  exit 1
fi
docker build -q -f deploy/Dockerfile.binary -t "$image" "$context" >/dev/null
say "$image is $(docker image inspect -f '{{.Size}}' "$image" | awk '{printf "%.0f MB", $1/1e6}')"
