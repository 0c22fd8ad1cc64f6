# Follows docs/install.md and checks its statements. deploy/release-test.sh runs it on the workstation.
# shellcheck shell=bash
set -euo pipefail
trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2' ERR

say() { printf '\033[1m== %s\033[0m\n' "$*" >&2; }

# Repeats a command until it succeeds, for at most a minute.
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@" >last.log 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "still failing: $*" >&2; cat last.log >&2; exit 1; }
    sleep 0.2
  done
}

on() { ssh "$1.example" "${@:2}"; }
pid() { on "$1" systemctl show --value --property MainPID rookery; }
is_healthy() { on "$1" sudo -u rookery rookery health --config /etc/rookery/rookery.toml; }

for node in n1 n2 n3; do eventually on $node systemctl is-system-running; done

say "the guide"
bash -euo pipefail guide.sh | tee guide.log
[ "$(tail -n 1 guide.log)" = 12.5 ]
for node in n1 n2 n3; do
  [ "$(rookery --address $node.example:7443 doc get shop orders/1)" = '{"total":12.5}' ]
done

say "the unit and its sandbox"
# Unknown keys are only warnings, so any output is a failure.
problems=$(on n1 systemd-analyze verify rookery.service 2>&1) && [ -z "$problems" ] || { echo "$problems" >&2; exit 1; }
on n1 systemd-analyze security --threshold=20 rookery.service | tail -n 1
on n1 cat "/proc/$(pid n1)/status" | grep -Ec '^(Seccomp:\s2|NoNewPrivs:\s1|CapBnd:\s0+|VmLck:\s+[1-9].*)$' | grep -qx 4
on n1 sudo -u rookery rookery config check --config /etc/rookery/rookery.toml
echo 'print(6 * 7)' >script.js
[ "$(rookery console run script.js)" = 42 ]
for node in n1 n2 n3; do
  on $node "sudo install -d -o rookery -g rookery -m 700 /var/backups/rookery &&
    printf '[tasks.folders.local]\npath = \"/var/backups/rookery\"\n' | sudo tee -a /etc/rookery/rookery.toml >/dev/null &&
    sudo systemctl restart rookery"
  eventually rookery cluster status
done
rookery backup key --out backup.key
rookery backup schedule shop --name nightly --full '0 2 * * 0' --to folder:local --key-file backup.key
rookery backup now shop --schedule nightly

say "man pages and completions"
MANWIDTH=2000 man rookery | grep 'rookery-db(1)' >/dev/null
man rookery-db-create | grep -e --size-max >/dev/null
bash -c '. /usr/share/bash-completion/completions/rookery && complete -p rookery'

say "a reload and a new package keep the process; a killed node restarts"
before=$(pid n1)
on n1 sudo systemctl reload rookery
on n1 sudo dpkg --install rookery.deb
is_healthy n1
[ "$(pid n1)" = "$before" ]
on n1 sudo systemctl kill --signal KILL rookery
eventually is_healthy n1
[ "$(pid n1)" != "$before" ]

say "a purge stops the node and keeps its data; the archive replaces the package"
on n3 sudo apt-get purge -y rookery
[ "$(pid n3)" = 0 ]
scp rookery-*-linux-*.tar.gz n3.example:
sed "s/x86_64/$(uname -m)/" archive.sh | on n3 bash -euo pipefail >/dev/null
on n3 sudo systemctl enable --now rookery
eventually is_healthy n3
eventually rookery cluster status

if [[ $(ldd /usr/bin/rookery 2>&1) == *libc.so* ]]; then
  say "NOT RUN: the check of host names needs a static binary"
else
  say "host names do not depend on nsswitch.conf"
  sudo sed -i 's/^hosts:.*/hosts: missing [UNAVAIL=return]/' /etc/nsswitch.conf
  getent hosts n1.example && exit 1
  rookery whoami
fi
