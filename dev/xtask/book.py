#!/usr/bin/env python3
"""Checks the documentation and builds the book.

usage: book.py check
       book.py build DIRECTORY
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
# Parts of generated pages, whose links are checked in those pages.
TEMPLATES = {ROOT / "dev/bench/src/gossip/intro.md"}
FENCED_CODE = re.compile(r"^ *```.*?^ *```", re.M | re.S)


def main():
    if sys.argv[1:] == ["check"]:
        problems = [*broken_links(), *unlisted_pages(), *unknown_tests()]
        sys.exit("\n".join(problems) or None)
    elif len(sys.argv) == 3 and sys.argv[1] == "build":
        build(Path(sys.argv[2]).resolve())
    else:
        sys.exit(__doc__)


def broken_links():
    for page in sorted(set(repository_files("*.md")) - TEMPLATES):
        for target, anchor in links(page):
            where = f"{page.relative_to(ROOT)}: {os.path.relpath(target, page.parent)}"
            if not target.exists():
                yield f"{where} does not exist"
            elif anchor and target.suffix == ".md" and anchor not in anchors(target):
                yield f"{where} has no heading #{anchor}"


def unlisted_pages():
    listed = {SUMMARY, *(target for target, _ in links(SUMMARY))}
    for page in repository_files("docs/*.md"):
        if page not in listed:
            yield f"docs/SUMMARY.md: {page.relative_to(DOCS)} is not listed"


def unknown_tests():
    sources = "\n".join(path.read_text() for path in repository_files("*.rs"))
    tests = set(re.findall(r"#\[(?:tokio::)?test\b.*\n(?:\s*#.*\n)*.*fn (\w+)", sources))
    for cell in re.findall(r"\|([^|\n]*)\|$", (ROOT / "dev/docs/paper-features.md").read_text(), re.M):
        for name in re.findall(r"`(\w+)`", cell):
            if name not in tests:
                yield f"dev/docs/paper-features.md: there is no test named {name}"


def repository_files(pattern):
    options = ["-z", "--cached", "--others", "--exclude-standard"]
    names = output("git", "-C", ROOT, "ls-files", *options, pattern)
    return [ROOT / name for name in names.split("\0") if name and (ROOT / name).exists()]


def links(page):
    """Yields the path and anchor of each relative link or image."""
    text = re.sub(r"`[^`\n]*`", "", FENCED_CODE.sub("", page.read_text()))
    for inline, reference in re.findall(r"\]\(([^)\s]+)|^\[[^\]]+\]: +(\S+)", text, re.M):
        path, _, anchor = unquote(inline or reference).partition("#")
        if ":" not in path:
            yield ((page.parent / path).resolve() if path else page), anchor


def headings(page):
    return re.findall(r"^#+ (.*)", FENCED_CODE.sub("", page.read_text()), re.M)


def anchors(page):
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in headings(page)}


def build(destination):
    if not shutil.which("mdbook"):
        sys.exit("error: mdbook is not installed\nhint: cargo install --locked mdbook")

    with tempfile.TemporaryDirectory() as scratch:
        source = Path(scratch, "docs")
        copy_linked_files(source)
        shutil.copy(ROOT / "book.toml", scratch)
        subprocess.run(["mdbook", "build", scratch, "--dest-dir", destination], check=True)

    # mdBook's copy of the first page would have wrong relative links.
    index = destination / "index.html"
    index.write_text('<!DOCTYPE html><meta http-equiv="refresh" content="0; docs/README.html">')
    print(f"Open {index}")


def copy_linked_files(source):
    """Copies all that the book links to, in the repository's layout so that links still work."""
    summary = SUMMARY.read_text().replace("](", "](docs/") + "\n# Repository\n\n"
    pending = [target for target, _ in links(SUMMARY)]
    seen = set(pending)
    for path in pending:
        relative = path.relative_to(ROOT)
        copy = source / relative
        copy.parent.mkdir(parents=True, exist_ok=True)
        found = []
        if path.is_dir():
            found = [file for file in repository_files(relative) if file.parent == path]
            names = [html.escape(file.name) for file in found if file.suffix != ".md"]
            copy.mkdir(exist_ok=True)
            (copy / "index.html").write_text("".join(f'<p><a href="{n}">{n}</a>' for n in names))
        else:
            shutil.copy(path, copy)
        if path.suffix == ".md":
            found = [target for target, _ in links(path)]
            if DOCS not in path.parents:
                summary += f"- [{relative}]({relative})\n"
        pending += sorted(set(found) - seen)
        seen.update(found)
    (source / "SUMMARY.md").write_text(summary)


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


if __name__ == "__main__":
    main()
