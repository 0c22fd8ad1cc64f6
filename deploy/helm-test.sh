# Installs Helm and runs deploy/helm/test.py. Sourced by `./dev helm-test`.
# shellcheck shell=bash
#
# ROOKERY_IMAGE is the image to test. The default is the one that `./dev image` built.

image=${ROOKERY_IMAGE:-rookery:dev}
packages python3 python3-yaml openssl
helm=$(command -v helm || echo "$cache/helm/bin/helm")
if [ ! -x "$helm" ]; then
  if ! command -v micromamba >/dev/null; then
    say "Helm is missing: put helm or micromamba (which installs it) on the PATH"
    exit 1
  fi
  say "installing Helm into $cache/helm"
  micromamba create -q -y -p "$cache/helm" -c conda-forge kubernetes-helm >&2
fi

# Only root can give the volumes the owners that they have in Kubernetes.
as_root=()
[ "$(id -u)" -eq 0 ] || as_root=(sudo --preserve-env=DOCKER_HOST)
exec "${as_root[@]}" /usr/bin/python3 -B deploy/helm/test.py "$helm" "$image"
