"""An mdBook preprocessor for pages and links outside docs/, so that links work in the repository and in the book.

A page such as ../SECURITY.md moves into the book. A link to source code becomes text with the path of the file.
"""

import json
import os
import re
import sys

# Code comes first, so that text in code is never taken for a link.
CODE = r"^ *```.*?^ *```|`[^`\n]*`"
LINK = r"\[(?P<text>[^][\n]*)\]\((?P<file>[^)#:\s]+)(?P<anchor>#[^)]*)?\)"
CODE_OR_LINK = re.compile(f"(?ms){CODE}|{LINK}")


def chapters(items):
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def in_repository(path):
    return os.path.normpath(os.path.join("docs", path))


def rewrite(chapter, places):
    source = in_repository(chapter["path"])

    def replace(match):
        if not match["file"]:
            return match[0]
        text, target = match["text"], os.path.normpath(os.path.join(os.path.dirname(source), match["file"]))
        if target in places or target.startswith("docs/"):
            place = places.get(target, target.removeprefix("docs/"))
            return f"[{text}]({os.path.relpath(place, os.path.dirname(places[source]) or '.')}{match['anchor'] or ''})"
        return f"`{target}`" if target.endswith(text.strip("`/")) else f"{text} (`{target}`)"

    chapter["content"] = CODE_OR_LINK.sub(replace, chapter["content"])
    chapter["path"] = chapter["source_path"] = places[source]


def place_in_book(path):
    return "index.md" if path == "../README.md" else path.removeprefix("../").lower()


if sys.argv[1:2] != ["supports"]:
    _, book = json.load(sys.stdin)
    pages = list(chapters(book["items"]))
    places = {in_repository(page["path"]): place_in_book(page["path"]) for page in pages}
    places["docs/SUMMARY.md"] = "toc.md"  # mdBook writes the summary to toc.html.
    for page in pages:
        rewrite(page, places)
    json.dump(book, sys.stdout)
