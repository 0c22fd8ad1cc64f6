#!/usr/bin/env bash
# Compares the .proto files with the recorded baseline (`check`), or then also records them as the new one (`record`).
# Needs `clients/typescript/run prepare`, which installs buf.
set -euo pipefail
cd "$(dirname "$0")/.."
baseline=cluster-tests/upgrades/baseline
images=$(mktemp -d)
trap 'rm -rf "$images"' EXIT

buf() { clients/typescript/run buf "$@"; }

# proto/buf.yaml has only the public API. The internal files import it, so they need both modules.
modules='{"version":"v2","modules":[{"path":"proto","excludes":["proto/internal"]},{"path":"proto/internal"}]}'
buf build proto -o "$images/public.binpb"
buf build --config "$modules" --path proto/internal/rookery -o "$images/internal.binpb"

# Applications compile the public files, so their names and places matter. Only the encoding of the others does.
for part in public:FILE internal:WIRE; do
  name=${part%:*}
  [ "$1" = record ] && [ ! -f "$baseline/$name.binpb" ] && continue
  rules='{"version":"v2","breaking":{"use":["'${part#*:}'"]}}'
  if ! buf breaking "$images/$name.binpb" --against "$baseline/$name.binpb" --config "$rules" --exclude-imports; then
    echo "error: the $name .proto files are not compatible with the last release; see docs/adding-things.md, \"Compatibility\"" >&2
    exit 1
  fi
done

if [ "$1" = record ]; then
  mkdir -p "$baseline"
  for name in public internal; do
    buf build "$images/$name.binpb" --exclude-source-info -o "$baseline/$name.binpb"
  done
fi
