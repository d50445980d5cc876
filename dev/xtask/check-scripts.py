#!/usr/bin/env python3
"""Lints and type-checks the Python, shell and JavaScript files of the repository.

All files are linted, and all but tests are type-checked. The exceptions are in
unchecked-scripts.txt. A missing tool is installed under target/tools.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from enum import Enum, auto
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
UNCHECKED = ROOT / "dev/xtask/unchecked-scripts.txt"
TOOLS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tools"
WEB = ROOT / "web"

# The versions are fixed, so that a new release of a tool cannot fail an unchanged commit.
PYTHON_TOOLS = {"ruff": "0.17.9", "mypy": "2.5.0"}
SHELLCHECK_VERSION = "0.11.0"

TEST_DIRECTORIES = {"test", "tests", "e2e"}


class Language(Enum):
    PYTHON = auto()
    SHELL = auto()
    JAVASCRIPT = auto()


# The suffixes of each language, and the interpreters that the first line of a script can name.
SYNTAX = {
    Language.PYTHON: (".py .pyi", r"python[\d.]*"),
    Language.SHELL: (".sh .bash", r"(ba|da|k)?sh"),
    Language.JAVASCRIPT: (".js .mjs .cjs .jsx .ts .mts .cts .tsx", r"node"),
}

# Returns whether the files pass.
Check = Callable[[list[Path]], bool]


def main() -> None:
    os.chdir(ROOT)
    python, shell, javascript = (scripts(language) for language in Language)
    checks: list[tuple[Check, list[Path]]] = [
        (ruff, python),
        (mypy, without_tests(python)),
        (shellcheck, shell),
        (biome, javascript),
        (tsc, without_tests(javascript)),
    ]

    failed = []
    for check, files in checks:
        if files and not check(files):
            failed.append(check.__name__)
        else:
            print(f"{check.__name__}: ok (files: {len(files)})", flush=True)
    if failed:
        sys.exit(f"error: these checks failed: {', '.join(failed)}")


def scripts(language: Language) -> list[Path]:
    """Returns the files to check, including those that are not committed yet."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, text=True).split("\0")
    paths = {Path(name) for name in names} - unchecked()
    return sorted(
        path
        for path in paths
        if path.is_file() and not is_web_ui(path) and is_written_in(language, path)
    )


def unchecked() -> set[Path]:
    lines = UNCHECKED.read_text().splitlines()
    return {Path(line) for line in lines if line and not line.startswith("#")}


def is_web_ui(path: Path) -> bool:
    """Returns whether `npm test` both lints and type-checks the file."""
    return path.is_relative_to("web/src") and path.suffix in {".ts", ".tsx"}


def is_written_in(language: Language, path: Path) -> bool:
    suffixes, interpreter = SYNTAX[language]
    if path.suffix in suffixes.split():
        return True
    with path.open(errors="replace") as file:
        return re.match(rf"#!.*[/ ]{interpreter}\s", file.readline()) is not None


def without_tests(files: list[Path]) -> list[Path]:
    return [path for path in files if TEST_DIRECTORIES.isdisjoint(path.parts)]


def ruff(files: list[Path]) -> bool:
    return succeeds(python_tool("ruff"), "check", "--quiet", "--no-cache", *files)


def mypy(files: list[Path]) -> bool:
    options = ["--strict", "--follow-imports=silent", "--no-error-summary"]
    command = [python_tool("mypy"), *options, f"--cache-dir={TOOLS / 'mypy-cache'}"]
    # Each file has its own run, because scripts in different directories can have the same name.
    results = [succeeds("env", "MYPYPATH=clients/python", *command, path) for path in files]
    return all(results)


def shellcheck(files: list[Path]) -> bool:
    return succeeds(shellcheck_tool(), "--external-sources", "--source-path=SCRIPTDIR", *files)


def biome(files: list[Path]) -> bool:
    # The web UI's configuration covers only some of its directories, so take just the rules.
    config = {"linter": json.loads((WEB / "biome.json").read_text())["linter"]}
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "biome.json").write_text(json.dumps(config))
        options = ["--error-on-warnings", "--colors=off", f"--config-path={scratch}"]
        return succeeds(node_tool("biome"), "lint", *options, *files)


def tsc(files: list[Path]) -> bool:
    program = node_tool("tsc")
    config = {
        "extends": str(WEB / "tsconfig.json"),
        "compilerOptions": {
            "allowJs": True,
            "checkJs": True,
            "allowImportingTsExtensions": True,
            "target": "esnext",
            "lib": ["esnext", "dom"],
            "types": ["node"],
            "typeRoots": [str(WEB / "node_modules/@types")],
        },
        "include": [],
        "files": [str(ROOT / path) for path in files],
    }
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "tsconfig.json").write_text(json.dumps(config))
        command = [program, "--pretty", "false", "--project", scratch]
        result = subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True)

    # tsc also reports on imported files. An error starts with its file, and continues indented.
    errors = re.findall(r"^\S.*\n(?: .*\n)*", result.stdout, re.MULTILINE)
    ignored = tuple(f"{path}(" for path in unchecked())
    relevant = [error for error in errors if not error.startswith(ignored)]
    print("".join(relevant), end="", flush=True)
    crashed = result.returncode != 0 and not errors
    return not relevant and not crashed


def python_tool(name: str) -> str:
    version = PYTHON_TOOLS[name]
    prefix = TOOLS / f"{name}-{version}"
    program = prefix / "bin" / name
    if not program.exists():
        print(f"installing {name} into {prefix}", file=sys.stderr)
        install(sys.executable, "-m", "venv", prefix)
        options = ["--quiet", "--disable-pip-version-check"]
        install(prefix / "bin/pip", "install", *options, f"{name}=={version}")
    return str(program)


def shellcheck_tool() -> str:
    """Prefers conda-forge's build, because that of a distribution is often older."""
    prefix = TOOLS / f"shellcheck-{SHELLCHECK_VERSION}"
    program = prefix / "bin/shellcheck"
    if not program.exists() and shutil.which("micromamba"):
        print(f"installing shellcheck into {prefix}", file=sys.stderr)
        package = f"shellcheck={SHELLCHECK_VERSION}"
        succeeds("micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", package)
    if program.exists():
        return str(program)

    install("dev/xtask/deps.sh", "shellcheck")
    return "shellcheck"


def node_tool(name: str) -> str:
    install("make", "--silent", "web/node_modules/.package-lock.json")
    return str(WEB / "node_modules/.bin" / name)


def install(*command: str | Path) -> None:
    if not succeeds(*command):
        sys.exit(f"error: cannot install a tool: `{' '.join(map(str, command))}` failed")


def succeeds(*command: str | Path) -> bool:
    return subprocess.run(command, check=False).returncode == 0


if __name__ == "__main__":
    main()
