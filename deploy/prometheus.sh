#!/usr/bin/env bash
# Unpacks Debian's prometheus and promtool into FOLDER/usr/bin, for the tests. Installing them would start a service.
set -euo pipefail
folder=${1:?usage: deploy/prometheus.sh FOLDER}
mkdir -p "$(dirname "$folder")"
work=$(mktemp -d "$folder.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"

unpack() {
  if ! apt-get download -qq "$1" 2>/dev/null; then
    local sudo= # The package lists are missing or out of date.
    [ "$(id -u)" -eq 0 ] || sudo=sudo
    $sudo apt-get update -qq
    apt-get download -qq "$1"
  fi
  dpkg -x "$1"_*.deb root
}

unpack prometheus
[ -x root/usr/bin/promtool ] || unpack promtool # Some releases have a separate package.
rm -rf "$folder"
mv root "$folder"
