# Writes the files of a release to dist/; docs/install.md lists them. Sourced by `./dev release [--binary FILE]`.
# shellcheck shell=bash
#
# With --binary, it packages a binary that was built on this machine before, and compiles nothing.
# The exit code is 3 if the files were written but must not be published, for example because the image is missing.

if [ $# -eq 2 ] && [ "$1" = --binary ]; then
  binary=$(cd "$caller" && realpath -e "$2") is_prebuilt=true
elif [ $# -eq 0 ]; then
  is_prebuilt=false
else
  say "usage: ./dev release [--binary FILE]"
  exit 2
fi

umask 022
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
dist=$PWD/dist
work=$cache/release
files=$work/rookery-$version-linux-$arch # The content of the archive, and the source of the Debian package.
defects=()
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

# Packs a folder with fixed order, owners and times.
archive() {
  tar --create --sort=name --owner=0 --group=0 --numeric-owner --mode=go=rX --mtime="@$SOURCE_DATE_EPOCH" \
    --directory "$(dirname "$1")" "$(basename "$1")" | gzip --no-name >"$dist/$(basename "$1").tar.gz"
}

# The chart's appVersion is the tag of the image that it runs, and the client packages are named by their own versions.
check_versions() {
  local file line
  while read -r file line; do
    grep -qxE " *${line//./\\.},?" "$file" && continue
    say "Cargo.toml has version $version, but $file does not: set $line there"
    exit 1
  done <<END
deploy/helm/rookery/Chart.yaml version: $version
deploy/helm/rookery/Chart.yaml appVersion: "$version"
clients/python/pyproject.toml version = "$version"
clients/typescript/package.json "version": "$version"
END
}

program() {
  install -D -m 755 "$binary" "$files/bin/rookery"
  binary=$files/bin/rookery
  strip --remove-section=.comment "$binary"
  local found
  found=$("$binary" --version)
  if [ "$found" != "rookery $version" ]; then
    say "the binary is $found, but the sources are version $version: build it again"
    exit 1
  fi
  is_static=true
  if [[ $(readelf --dynamic "$binary") == *NEEDED* ]]; then
    is_static=false
    defects+=("the binary is linked dynamically, so there is no image: omit --binary")
  fi
  if grep -qF 'fault injection is enabled on this node' "$binary"; then
    defects+=("the binary has fault points for tests: omit --binary")
  fi
}

# Writes the man page of a command, such as `rookery db`, and those of its subcommands.
man_pages() {
  local page help name names
  page=$(IFS=- && echo "$*")
  help=$("$binary" "${@:2}" -h)
  # The help of the program itself groups its commands under several headings.
  names=$(sed -n "/^$([ $# -eq 1 ] && echo Usage || echo Commands):/,/^\(Options\|Arguments\|Global options\):/p" <<<"$help" |
    sed -n '/^  help /d; s/^  \([a-z][a-z0-9-]*\)\( .*\|$\)/\1/p')
  {
    printf '[NAME]\n%s \\- %s\n' "$page" "$(sed '/^$/,$d' <<<"$help" | paste -s -d ' ')"
    echo '[SEE ALSO]'
    { [ $# -eq 1 ] || echo rookery; for name in $names; do echo "$page-$name"; done; } |
      sed 's/-/\\-/g; s/.*/.BR & (1)/; $!s/$/,/'
  } >"$work/sections"
  # The help shows the values of environment variables. sed keeps each item of a list on its own line.
  env -i PATH="$files/bin:$PATH" SOURCE_DATE_EPOCH="$SOURCE_DATE_EPOCH" help2man --no-info --include="$work/sections" \
    --version-string="$version" --source="Rookery $version" "$*" | sed 's/^\\- /.br\n&/' >"$files/share/man/man1/$page.1"
  for name in $names; do man_pages "$@" "$name"; done
}

documents() {
  say "man pages and completions"
  mkdir -p "$files"/share/{man/man1,bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
  man_pages rookery
  "$binary" completion bash >"$files/share/bash-completion/completions/rookery"
  "$binary" completion zsh >"$files/share/zsh/vendor-completions/_rookery"
  "$binary" completion fish >"$files/share/fish/vendor_completions.d/rookery.fish"
  install -D -m 644 -t "$files/share/doc/rookery" LICENSE CHANGELOG.md
  # The other guides are not in the packages, so links to them become text.
  sed -E 's|\[([^]]+)\]\(([a-z0-9/-]+\.md)(#[^)]*)?\)|\1 (`docs/\2` in the source code)|g' docs/install.md \
    >"$files/share/doc/rookery/install.md"
  install -D -m 644 -t "$files/share/doc/rookery/systemd" deploy/debian/rookery.{service,sysusers,tmpfiles}
}

# The binary prints the licences of its crates and npm packages. This adds those of the code that the linker includes.
licences_and_sbom() {
  say "licences and SBOM"
  local package gcc texts=$dist/rookery-$version-licences.txt
  gcc=$(g++ -dumpversion)
  linked_packages=(libc6-dev "libstdc++-$gcc-dev" "libgcc-$gcc-dev")
  {
    "$binary" licence show
    printf '\n\nThe program also contains the Rust standard library (MIT OR Apache-2.0), and code of these packages:\n\n'
    dpkg-query --show --showformat='${Package} ${Version}, from the source package ${source:Package}\n' "${linked_packages[@]}"
    printf '\nTo link it with another version of glibc, run `./dev release` in the source code of Rookery.\n'
    for package in "${linked_packages[@]:0:2}"; do # The two libraries of GCC share their file.
      printf '\n%s\nFor %s\n\n' "$(printf -- '-%.0s' {1..80})" "$package"
      cat "/usr/share/doc/$package/copyright"
    done
    cat /usr/share/common-licenses/{LGPL-2.1,GPL-3}
  } >"$texts"
  cp "$texts" "$files/share/doc/rookery/licences.txt"
  python3 -B deploy/sbom.py "$version" "$binary" "${linked_packages[@]}" >"$dist/rookery-$version.cdx.json"
  cp "$dist/rookery-$version.cdx.json" "$files/share/doc/rookery/sbom.cdx.json"
}

debian_package() {
  say "the Debian package"
  local source=$work/debian/rookery maintainer built_using
  maintainer="${DEBFULLNAME:-Rookery maintainers} <${DEBEMAIL:-rookery@example.org}>"
  built_using=$(dpkg-query --show --showformat='${source:Package} (= ${source:Version})\n' "${linked_packages[@]}" |
    sort -u | paste -s -d ,)
  mkdir -p "$source"
  cp -r "$files" "$source/usr"
  mv "$source"/usr/share/doc/rookery/CHANGELOG.md "$source"
  rm -r "$source"/usr/share/doc/rookery/{LICENSE,systemd}
  cp -r deploy/debian "$source"
  sed -i "s|@MAINTAINER@|$maintainer|; s|@BUILT_USING@|$built_using|" "$source/debian/control"
  printf 'rookery (%s) stable; urgency=medium\n\n  * Release %s. NEWS.gz lists the changes.\n\n -- %s  %s\n' \
    "$version" "$version" "$maintainer" "$(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")" >"$source/debian/changelog"
  (cd "$source" && dpkg-buildpackage --build=binary --no-sign >"$work/debian.log" 2>&1) ||
    { cat "$work/debian.log" >&2; exit 1; }
  mv "$work"/debian/rookery_*.deb "$dist"
}

container_image() {
  $is_static || return 0
  if ! docker info >/dev/null 2>&1; then
    defects+=("there is no image, because no Docker engine answers: start one, or set DOCKER_HOST")
    return
  fi
  image=rookery:$version image_documents=$files/share/doc/rookery
  . deploy/image.sh
  docker run --rm --network none "$image" --version >/dev/null
  docker save "$image" | gzip --no-name >"$dist/rookery-$version-image-$arch.tar.gz"
}

# The paths are those of the source code, so the commands of the guides work in both.
deployment_files() {
  local folder=$work/rookery-$version-deploy
  mkdir -p "$folder"
  cp -r --parents LICENSE deploy/helm/rookery deploy/monitoring/{alerts.yml,prometheus.yml,grafana} "$folder"
  archive "$folder"
}

client_packages() {
  say "the client packages"
  clients/python/run prepare
  clients/typescript/run prepare
  cp "$(dirname "$(clients/python/run package)")"/*.whl "$(clients/typescript/run package)" "$dist"

  # The crates are in no registry, where anyone could take their names. The client therefore finds the other by path.
  local crate rust=$work/rookery-$version-rust
  cargo package --quiet --locked --no-verify --allow-dirty --exclude-lockfile --target-dir "$work" -p rookery-proto -p rookery-client
  for crate in rookery-proto rookery-client; do
    install -D -m 644 -t "$rust/$crate" LICENSE
    tar --extract --file "$work/package/$crate-$version.crate" --directory "$rust/$crate" --strip-components 1 \
      --exclude Cargo.toml.orig --no-same-owner --touch
  done
  sed -i '/^\[dependencies\.rookery-proto\]$/a path = "../rookery-proto"' "$rust/rookery-client/Cargo.toml"
  archive "$rust"
  $is_prebuilt && return

  say "checking that the Rust client compiles outside the workspace"
  printf '[workspace]\nmembers = ["rookery-client"]\nresolver = "3"\n' >"$rust/Cargo.toml"
  cp Cargo.lock "$rust"
  cargo check --quiet --manifest-path "$rust/Cargo.toml" --target-dir "$cache/rust-client-target"
}

check_versions
packages build-essential debhelper help2man python3 python3-venv
command -v node >/dev/null && command -v npm >/dev/null || packages nodejs npm
$is_prebuilt || . deploy/static.sh
rm -rf "$dist" "$work"
mkdir -p "$dist" "$work"
program
documents
licences_and_sbom
archive "$files"
debian_package
container_image
deployment_files
client_packages
(cd "$dist" && sha256sum -- * >"$work/SHA256SUMS" && mv "$work/SHA256SUMS" . && du --human-readable -- *)

if [ ${#defects[@]} -gt 0 ]; then
  say "INCOMPLETE: do not publish the files in $dist"
  printf -- '- %s\n' "${defects[@]}" >&2
  exit 3
fi
say "version $version is in $dist; check it with ./dev release-test"
