#!/usr/bin/env bash
# Tests the files in dist/ as an operator would use them. Run by `./dev release-test`, as root.
#
# Four containers start from an empty Debian root: three machines with systemd and sshd, and a workstation that runs the
# `sh` blocks of docs/install.md. DEBIAN_MIRROR selects the source of that root.
set -euo pipefail
cd "$(dirname "$0")/.."
nodes=(n1 n2 n3)

say() { printf '\033[1m== %s\033[0m\n' "$*" >&2; }

# Everything that needs the network. The containers have none.
prepare() {
  [ -f dist/SHA256SUMS ] || { say "there is no release in dist/: run ./dev release"; exit 1; }
  work=$(mktemp -d /var/tmp/rookery-release-test.XXXXXX)
  trap 'rm -rf --one-file-system "$work"' EXIT
  chmod 755 "$work"
  say "lintian"
  lintian --allow-root --fail-on error,warning dist/rookery_*.deb

  say "creating an empty Debian root"
  local root=$work/root name
  mmdebstrap --quiet --variant=minbase --include=systemd-sysv,dbus,openssh-server,sudo,man-db,python3-venv \
    bookworm "$root" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"}
  printf '127.0.0.1 localhost workstation\n10.0.0.1 n1.example n1\n10.0.0.2 n2.example n2\n10.0.0.3 n3.example n3\n' >"$root/etc/hosts"
  rm -f "$root/etc/hostname"
  echo 'admin ALL=(ALL:ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/admin"
  chroot "$root" sh -ec '
    useradd --create-home --user-group --shell /bin/bash admin
    runuser -u admin -- ssh-keygen -q -t ed25519 -N "" -f /home/admin/.ssh/id_ed25519
    cp /home/admin/.ssh/id_ed25519.pub /home/admin/.ssh/authorized_keys
    echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/etc/ssh/ssh_known_hosts'
  for name in "${nodes[@]}"; do cp -a "$root" "$work/$name"; done

  cp -r dist/. deploy/release-checks.sh "$root/home/admin"
  sed -n '/^```sh$/,/^```$/{/^```/!p}' docs/install.md >"$root/home/admin/guide.sh"
  sed -n 's/^\$ //p' docs/install.md >"$root/home/admin/archive.sh"
  python3 -m venv "$work/venv"
  "$work/venv/bin/pip" download --quiet --only-binary :all: --python-version 3.11 --dest "$root/wheels" dist/*.whl
}

# Runs systemd-nspawn in a control group of its own. This works the same with and without systemd on the host.
container() {
  mkdir "$cgroup/$1"
  echo "$BASHPID" >"$cgroup/$1/cgroup.procs"
  SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --quiet --register=no --keep-unit --console=pipe \
    --link-journal=no --resolv-conf=off --system-call-filter=@memlock --machine "$@" </dev/null
}

finish() {
  local status=$? name
  if [ $status -ne 0 ]; then
    for name in "${nodes[@]}"; do
      say "the log of $name"
      tail "$work/$name.log" >&2
      journalctl --root "$work/$name" --unit rookery --lines 30 --no-pager >&2 || true
    done
  fi
  jobs -p | xargs --no-run-if-empty kill 2>/dev/null || true
  wait
  find "$cgroup" -depth -type d -delete
}

# Runs in mount and network namespaces of its own, so the host keeps no mounts and no interfaces.
run_containers() {
  local number=0 name
  mount -t tmpfs tmpfs /run
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  cgroup=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/${work##*/}
  mkdir "$cgroup"
  trap finish EXIT
  ip link set lo up
  ip link add switch up type bridge
  ip address add 10.0.0.100/24 dev switch
  say "booting ${nodes[*]}"
  for name in "${nodes[@]}"; do
    ip netns add "$name"
    ip link add "$name" up master switch type veth peer name eth0 netns "$name"
    ip -n "$name" address add "10.0.0.$((++number))/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" link set lo up
    container "$name" --directory "$work/$name" --network-namespace-path "/run/netns/$name" --boot >"$work/$name.log" 2>&1 &
  done
  container workstation --directory "$work/root" --user admin --chdir /home/admin --as-pid2 \
    --setenv PIP_NO_INDEX=1 --setenv PIP_FIND_LINKS=/wheels timeout 900 bash release-checks.sh &
  wait $!
}

if [ $# -eq 0 ]; then
  prepare
  unshare --mount --net deploy/release-test.sh "$work"
  say "the release passed"
else
  work=$1
  run_containers
fi
