"""Check that the reference pages match the code and that links in the manual resolve."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import click
import pytest

from docs import generate
from swarmd.ctl.daily.operations import StartCommand
from tests.support.manual.advice import resolve
from tests.support.paths import ROOT

INDEX = ROOT / "docs/README.md"
PAGES = sorted(ROOT.glob("docs/*/**/*.md"))
# The stability page names every feature.
SERVER_PAGES = [page for page in PAGES if page.parent.name == "server" and page.stem != "stability"]
SCREENS = sorted(ROOT.glob("tests/integration/daily/*screens.txt"))
INSTALLER = [
    *ROOT.glob("deploy/debian/*"),
    *ROOT.glob("deploy/*.service"),
    *(ROOT / "deploy" / name for name in ("install", "quickstart")),
    *(ROOT / "deploy" / f"{name}.sh" for name in ("python", "releases", "upgrade_check")),
]


def cluster_terms(text: str) -> list[str]:
    """Return the terms outside commands, flags and link targets."""
    text = re.sub(r"`[^`]*`|\]\([^)]*\)|--[\w-]+", "", text)
    terms = "cluster|force_update|leader|manager|node|quorum|slot|task"
    return re.findall(rf"(?i)(?<!ansible )(?<!package )\b({terms})s?\b", text)


def prose(page: Path) -> str:
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.+)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("name", generate.GENERATORS)
def test_reference_page_is_up_to_date(name: str):
    # Use a new process: Click caches each command's help option, so other tests affect the output.
    script = f"from docs.generate import render; print(render({name!r}), end='')"
    expected = subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, text=True)
    page = (generate.REFERENCE_DIR / name).read_text()
    assert page.splitlines() == expected.splitlines(), "run: python -m docs.generate"


def test_links_resolve():
    broken = []
    for page in [*ROOT.glob("*.md"), INDEX, *PAGES, *ROOT.glob("docs/examples/*/*.md")]:
        for link in re.findall(r"\]\((?!https?:)([^) ]+)[^)]*\)", prose(page)):
            path, _, anchor = link.partition("#")
            target = page.parent / path if path else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {link}")
    assert broken == []


def shell_commands(page: Path) -> list[str]:
    """Return the swarmd and swarmctl commands in a page's shell blocks."""
    blocks = "".join(re.findall(r"```sh\n(.*?)```", page.read_text(), re.DOTALL))
    pattern = r"(?:^|sudo |\| |&& )(swarm(?:d|ctl) (?:'[^']*'|\"[^\"]*\"|[^\n|&;#<>])+)"
    return re.findall(pattern, blocks.replace("\\\n", " "), re.MULTILINE)


def test_commands_and_flags_exist():
    invalid = []
    for page in PAGES:
        for line in shell_commands(page):
            command, path, _ = resolve(line)
            arguments = shlex.split(line.replace("--detach=false", ""))[len(path) :]
            context = click.Context(command, **command.context_settings)
            if isinstance(command, StartCommand):
                command.load_service_options(context)
            try:
                _, rest, _ = command.make_parser(context).parse_args(arguments.copy())
            except click.UsageError as error:
                invalid.append(f"{page.name}: {line}: {error}")
            else:
                if isinstance(command, click.Group) and rest and rest == arguments:
                    invalid.append(f"{page.name}: {line}: no such command")
    assert invalid == []


def test_guides_leave_versions_to_the_upgrade_notes():
    pages = [page for page in PAGES if page.parent.name in ("server", "features", "cluster")]
    version = re.compile(r"(?<![\d.])0\.\d+\.0(?![\d./])")
    assert pages
    assert [page.name for page in pages if version.search(prose(page))] == []


def test_each_security_promise_names_existing_tests():
    page = ROOT / "docs/reference/security-model.md"
    model = page.read_text().partition("\n## Hidden values")[0]
    promises = re.findall(r"^\| .* \| (?!Tests)(.*)\|$", model, re.MULTILINE)
    assert promises
    for promise in promises:
        tests = re.findall(r'\((\S+) "(test_\w+)"\)', promise)
        assert tests, promise
        for path, name in tests:
            assert f"def {name}(" in (page.parent / path).read_text(), name


def test_architecture_names_existing_files():
    text = (ROOT / "docs/development/architecture.md").read_text()
    paths = re.findall(r"`(\w+/[\w/]+\.py)`", text)
    assert paths
    assert [] == [path for path in paths if not (ROOT / path).is_file()]


def test_index_lists_every_page():
    index = INDEX.read_text()
    assert [page for page in PAGES if f"({page.relative_to(INDEX.parent)})" not in index] == []


def test_command_reference_includes_simulation_flags_and_aliases():
    assert "--seeds" in generate.render("swarmd.md")
    assert "| `--memory-limit` | `--limit-memory` |" in generate.render("swarmctl.md")


def test_first_pages_need_only_swarmd_and_no_cluster_terms():
    guide = (ROOT / "docs/server/first-steps.md").read_text()
    example = (ROOT / "README.md").read_text().partition("![")[0]
    assert re.findall(r"(?i)\b(?:swarmctl|task|slot|node)", guide + example) == []


@pytest.mark.parametrize("page", SERVER_PAGES, ids=lambda page: page.name)
def test_page_for_one_server_needs_no_cluster_terms(page: Path):
    assert cluster_terms(prose(page)) == []


@pytest.mark.parametrize("path", SCREENS, ids=lambda path: path.name)
def test_recorded_screens_need_no_cluster_terms(path: Path):
    assert cluster_terms(path.read_text()) == []


def test_installer_needs_no_cluster_terms():
    messages = []
    for path in INSTALLER:
        code = re.sub(r"(?m)^ *#.*| # .*", "", path.read_text()).replace("\\`", "`")
        code = re.sub(r"\$\{[^}]*\}|\$\w+", "", code)
        messages += re.findall(r'(?:\b(?:say|die|echo) |problem\+?=)"([^"]*)', code)
        messages += (text for _, text in re.findall(r"(?s)cat (?:>&2 )?<<(\w+)(.*?)\n\1\n", code))
        messages += re.findall(r"(?m)^Description[:=](.*(?:\n .*)*)", code)
    assert len(messages) > len(INSTALLER)
    assert [text for text in messages if cluster_terms(text)] == []
