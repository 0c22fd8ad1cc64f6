# Builds the book in docs/ and checks every link and anchor of the result. `./dev docs` sources this file.

# Installs a program into the cache, unless this version is there. The prebuilt package saves minutes of compilation.
book_tool() {
  local name=$1 version=$2 folder=$cache/$1-$2
  PATH=$folder/bin:$PATH
  [ -x "$folder/bin/$name" ] && return
  say "installing $name $version into $folder"
  command -v micromamba >/dev/null && micromamba create -q -y -p "$folder" -c conda-forge "$name=$version" >&2 && return
  CARGO_TARGET_DIR=$folder-build cargo install --locked --debug --root "$folder" "$name@$version" >&2
  rm -rf "$folder-build"
}

packages python3
book_tool mdbook 0.5.2
book=$cache/book
[ "${1:-}" != serve ] || exec mdbook serve docs --dest-dir "$book"
book_tool lychee 0.23.0
mdbook build docs --dest-dir "$book"
# The links of 404.html start at the root of a web server.
lychee --offline --include-fragments --no-progress --root-dir "$book" "$book/**/*.html"
say "the book is in $book/index.html"
