#!/usr/bin/env python3
"""Checks the documentation and builds the book.

usage: book.py check
       book.py build BINARY DIRECTORY
"""

import html
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
# Parts of generated pages, whose links are checked in those pages.
TEMPLATES = {ROOT / "dev/bench/src/gossip/intro.md"}
FENCED_CODE = re.compile(r"^ *```.*?^ *```", re.M | re.S)
# Fixtures that add hardware which the build machine may lack.
HOSTS = [Path("/"), ROOT / "testdata/large-numa", ROOT / "testdata/old-server"]
WAIT_SECONDS = 60


def main():
    if sys.argv[1:] == ["check"]:
        problems = [*broken_links(), *unlisted_pages(), *unknown_tests()]
        sys.exit("\n".join(problems) or None)
    elif len(sys.argv) == 4 and sys.argv[1] == "build":
        build(Path(sys.argv[2]).resolve(), Path(sys.argv[3]).resolve())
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
    for cell in re.findall(r"\|([^|\n]*)\|$", (DOCS / "origins.md").read_text(), re.M):
        for name in re.findall(r"`(\w+)`", cell):
            if name not in tests:
                yield f"docs/origins.md: there is no test named {name}"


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


def build(binary, destination):
    if not shutil.which("mdbook"):
        sys.exit("error: mdbook is not installed\nhint: cargo install --locked mdbook")

    with tempfile.TemporaryDirectory() as scratch:
        source = Path(scratch, "docs")
        copy_linked_files(source)
        for name, text in [
            ("commands", command_reference(binary)),
            ("options", option_reference(binary)),
            ("metrics", metric_reference(binary)),
        ]:
            with open(source / f"docs/reference/{name}.md", "a") as page:
                page.write(f"\n{text}")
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


def command_reference(binary, words=()):
    text = output(binary, *words, "--help")
    title = " ".join(["peermon", *words])
    page = f"{'###' if len(words) > 1 else '##'} {title}\n\n```text\n{text}```\n\n"

    # Subcommands are listed between the usage and the first argument or option.
    listing = re.split(r"^(?:Arguments|Options):", text.partition("Usage:")[2], flags=re.M)[0]
    for name in re.findall(r"^  ([a-z][a-z-]*)  ", listing, re.M):
        if name != "help":
            page += command_reference(binary, (*words, name))
    return page


def option_reference(binary):
    return f"```toml\n{output(binary, 'daemon', '--print-sample-config')}```\n"


def metric_reference(binary):
    metrics, labels = {}, {}
    for host in HOSTS:
        for series in collect(binary, host):
            metrics[series["metric"]] = series
            labels.setdefault(series["metric"], set()).update(series["labels"])
    short_names = json.loads((ROOT / "web/src/short-names.json").read_text())

    page, group = "", None
    for name in sorted(metrics, key=lambda name: (metric_group(name), name)):
        if metric_group(name) != group:
            group = metric_group(name)
            page += f"\n## {group}\n\n| Metric | Labels | Kind | Unit | Description |\n"
            page += f"{'| --- ' * 5}|\n"
        series = metrics[name]
        title = f"`{name}` (`{short_names[name]}`)" if name in short_names else f"`{name}`"
        label_list = ", ".join(f"`{label}`" for label in sorted(labels[name]))
        description = html.escape(series["help"]).replace("|", "\\|").replace("*", "\\*")
        page += f"| {title} | {label_list} | {series['kind']} | {series['unit']} | {description} |\n"
    return page


def metric_group(name):
    """Returns the subject of a metric, such as `disk` for `node_disk_io_now`."""
    return re.match(r"(?:node_|peermon_)?([a-z]*)", name)[1]


def collect(binary, host):
    """Runs a daemon on a host's files until it reports rates, and returns its series."""
    with tempfile.TemporaryDirectory() as state:
        socket = f"{state}/socket"
        options = ["--config", os.devnull, "--state-dir", state, "--socket", socket]
        options += ["--listen", "127.0.0.1:0", "--http", "off", "--host-root", host]
        environment = {"PEERMON_DISCOVERY_ENABLED": "false"}
        daemon = subprocess.Popen([binary, "daemon", "--log", "error", *options], env=environment)
        try:
            series, deadline = [], time.monotonic() + WAIT_SECONDS
            while daemon.poll() is None and time.monotonic() < deadline:
                time.sleep(2)
                if os.path.exists(socket):
                    previous = series
                    series = json.loads(output(binary, "--api", socket, "metrics", "--json"))
                    if previous and len(series) <= len(previous):
                        return series
            sys.exit(f"error: the daemon reported no stable set of metrics for {host}")
        finally:
            daemon.terminate()
            daemon.wait()


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


if __name__ == "__main__":
    main()
