"""Writes the licence texts of the binary's libraries, which `rookery licence show` prints. Run `./dev licences`."""

import json
import pathlib
import re
import subprocess
import sys

OUTPUT = pathlib.Path("node/cli/src/licence/libraries.txt")
TARGETS = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"]
HEADER = """Libraries

This program contains the following libraries. Their unmodified sources are published as Rust crates or npm packages
under these names and versions. If a library offers Apache-2.0 as a choice, it is used under that licence, which is
printed above. Other licence texts and notices follow the list.
"""
# A crate's own licence, as opposed to its notices and the licences of the code that it bundles.
OWN_LICENCE = re.compile(r"(?i)(licen[cs]e|copying|unlicense)(?!.*(third|unicode))")
ANY_NOTICE = re.compile(r"(?i)(licen[cs]e|copying|unlicense|notice|copyright)(?!.*\.(rs|toml|py|sh|c|cc|h|js|json|yml)$)")
# These libraries offer the GPL as an alternative, which is not used.
UNUSED = re.compile(r"(rocksdb|zstd)/COPYING|rocksdb/.*/COPYING\.A?GPLv\d")


def cargo(*arguments):
    return subprocess.check_output(["cargo", *arguments, "--locked"], text=True)


def libraries():
    """Returns the third-party packages that are linked into the binary."""
    targets = [f"--target={target}" for target in TARGETS]
    tree = cargo("tree", "--package=rookery", "--edges=normal,no-proc-macro", "--prefix=none", *targets)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version=1"))["packages"]
    found = [it for it in packages if it["source"] and (it["name"], "v" + it["version"]) in linked]
    return sorted(found, key=lambda it: (it["name"], it["version"]))


def editor_libraries(folder):
    """Yields the npm packages in the Studio's editor, which are installed in `folder`, in the form that cargo uses."""
    lock = json.loads((folder / "package-lock.json").read_text(encoding="utf-8"))
    for path, package in lock["packages"].items():
        if path and not package.get("dev"):
            name = path.rpartition("node_modules/")[2]
            yield {**package, "name": name, "authors": [], "manifest_path": folder / path / "package.json"}


def offers_apache(package):
    expression = package["license"] or ""
    return " AND " not in expression and "Apache-2.0" in re.split(r"\s*/\s*| OR ", expression)


def texts(package):
    """Yields the texts that must accompany a package, other than the Apache licence itself."""
    folder = pathlib.Path(package["manifest_path"]).parent
    for path in sorted(folder.rglob("*")):
        if not path.is_file() or not ANY_NOTICE.match(path.name) or UNUSED.fullmatch(str(path.relative_to(folder))):
            continue
        if path.parent == folder and OWN_LICENCE.match(path.name) and offers_apache(package):
            continue
        lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
        text = "\n".join(line.rstrip() for line in lines).strip("\n")
        is_apache = text.split()[:4] == ["Apache", "License", "Version", "2.0,"] and len(text) < 11_500
        if text and not is_apache:
            yield text


def main():
    listed, groups = [], {}
    for package in [*libraries(), *editor_libraries(pathlib.Path(sys.argv[1]))]:
        name = f"{package['name']} {package['version']}"
        listed.append(f"{name}: {package['license'] or 'see its text'}")
        found = list(texts(package))
        if not found and not offers_apache(package):
            authors = ", ".join(package["authors"]) or f"the authors of {package['name']}"
            found = [f"The crate has no licence file. Licence: {package['license']}. Authors: {authors}."]
        for text in found:
            # Texts that differ only in white space are printed once.
            _, names = groups.setdefault(" ".join(text.split()), (text, []))
            if name not in names:
                names.append(name)
    sections = [f"{'-' * 80}\nFor {', '.join(names)}\n\n{text}\n" for text, names in groups.values()]
    OUTPUT.write_text("\n".join([HEADER, "\n".join(listed) + "\n", *sections]), encoding="utf-8")


if __name__ == "__main__":
    main()
