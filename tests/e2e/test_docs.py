"""The docs agree with the programs: generated pages, links, flags, messages and examples."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import browser
import pytest
import yaml
from certs import Certificates
from harness import ROOT, binary, program_env

TOP = Path(ROOT)
PAGES = [TOP / "README.md", TOP / "CONTRIBUTING.md", TOP / "CHANGELOG.md", TOP / "SECURITY.md"]
PAGES += sorted((TOP / "docs").rglob("*.md"))
CODE_FOLDERS = ("bench", "deploy", "examples", "python/orbitkv", "src", "tests")
CODE_PAGES = [page for top in CODE_FOLDERS for page in (TOP / top).rglob("*.md")]
OBJECT_PAGES = [p for p in PAGES if p.parent.name in ("object", "start", "how-to", "reference")]
OBJECT_PAGES.append(TOP / "docs/guide/object-cache.md")


def build():
    return Path(binary()).parents[2]


def run(*command, **kwargs):
    return subprocess.run(
        command, capture_output=True, text=True, timeout=120, env=program_env(), **kwargs
    )


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", page.read_text(), re.M | re.S)


def prose(page):
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.M | re.S)


def anchors(page):
    titles = re.findall(r"^#+ (.*)", prose(page), re.M)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


def links(page):
    """(file, anchor) of every relative link."""
    for target in re.findall(r"\]\((?!https?:)([^)]+)\)", prose(page)):
        path, _, anchor = target.partition("#")
        yield (page.parent / path).resolve() if path else page, anchor


def test_generated_pages_are_current():
    tool = TOP / "tools/gendocs"
    done = run(sys.executable, tool, "--check", "--build", build(), "--plane", "object")
    assert done.returncode == 0, done.stderr


def test_a_stale_page_is_reported_and_repaired(tmp_path):
    for folder in ("docs/reference/object", "deploy/man"):
        shutil.copytree(TOP / folder, tmp_path / folder)
    (tmp_path / "tools").mkdir()
    tool = shutil.copy(TOP / "tools/gendocs", tmp_path / "tools")
    command = [sys.executable, tool, "--build", build(), "--plane", "object"]
    page = tmp_path / "docs/reference/object/options.md"
    current = page.read_text()
    page.write_text(current.replace("`:7000`", "`:9999`"))
    done = run(*command, "--check")
    assert done.returncode == 1 and "docs/reference/object/options.md" in done.stderr
    assert run(*command).returncode == 0 and page.read_text() == current


def test_links_lead_somewhere():
    broken = [
        f"{page.relative_to(TOP)}: {os.path.relpath(file, TOP)}#{anchor}"
        for page in PAGES + CODE_PAGES
        for file, anchor in links(page)
        if not file.exists() or (anchor and anchor not in anchors(file))
    ]
    assert broken == []


def test_pages_that_the_code_names_exist():
    done = run("git", "grep", "-Iho", r"\bdocs/[a-z/-]*\.md", cwd=TOP)
    assert done.returncode == 0, done.stderr
    assert {path for path in done.stdout.split() if not (TOP / path).exists()} == set()


def test_the_readme_or_an_index_links_to_every_page():
    linked = {file for page in PAGES if page.name == "README.md" for file, _ in links(page)}
    assert set(PAGES[1:]) - linked == set()


@pytest.fixture
def site(tmp_path):
    done = run(sys.executable, "-m", "mkdocs", "build", "--strict", "-d", tmp_path, cwd=TOP)
    assert done.returncode == 0, done.stderr
    return tmp_path


def test_the_site_builds_and_its_search_has_every_page(site):
    entries = json.loads((site / "search/search_index.json").read_text())["docs"]
    indexed = {entry["location"].partition("#")[0] for entry in entries}
    outside = {location for location in indexed if location.startswith("source/")}
    assert "source/src/store/" in outside
    assert "source/src/store/" in (site / "design/store/index.html").read_text()
    assert len(indexed - outside) == len(list((TOP / "docs").rglob("*.md")))


@pytest.mark.browser
def test_the_site_draws_its_diagrams(site):
    assert (site / "mermaid.min.js").exists(), "run tools/deps site"
    pages = [page for page in PAGES if blocks(page, "mermaid")]
    assert pages
    for page in pages:
        built = site / page.relative_to(TOP / "docs").with_suffix("") / "index.html"
        kinds = re.findall(r'aria-roledescription="([^"]+)"', browser.text_of(built.as_uri()))
        assert len(kinds) == len(blocks(page, "mermaid")) and "error" not in kinds, page


@pytest.mark.browser
def test_every_table_of_the_site_fits_a_laptop(site):
    shutil.rmtree(site / "source")  # Only the manual; the source folders' tables may scroll.
    html = "".join(page.read_text() for page in site.rglob("index.html"))
    tables = re.findall(r"<table>.*?</table>", html, re.S)
    assert tables
    script = """<script>onload = () => setTimeout(() => document.title = JSON.stringify(
        [...document.querySelectorAll("table")]
            .filter(table => table.scrollWidth > table.parentNode.clientWidth)
            .map(table => table.rows[0].innerText)), 1000)</script>"""
    index = site / "index.html"
    index.write_text(index.read_text().replace("</h1>", "</h1>" + "".join(tables) + script))
    too_wide = re.search("<title>(.*?)</title>", browser.text_of(index.as_uri()))[1]
    assert json.loads(too_wide) == []


def test_every_kv_alert_has_a_remedy():
    groups = yaml.safe_load((TOP / "deploy/kv/alerts.yml").read_text())["groups"]
    rules = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    assert len(rules) > 20
    assert [rule["alert"] for rule in rules if not rule["annotations"].get("description")] == []


def test_named_flags_and_files_exist():
    text = "".join(prose(page) for page in OBJECT_PAGES)
    flags = set(re.findall(r"`-([a-z][a-z0-9-]*)", text)) - {"name", "l", "m", "o", "r"}
    assert len(flags) > 50
    for flag in flags:
        assert "unknown flag" not in run(binary(), "-check-config", f"-{flag}=1").stderr, flag
    for page in PAGES:
        for path in re.findall(r"\b(?:deploy|src|tools|include)/[\w./-]+\w", page.read_text()):
            assert (TOP / path).exists() or path.startswith("src/apps/"), (page, path)


def test_example_command_lines_are_valid(tmp_path):
    config = tmp_path / "ocache.yaml"
    config.write_text(blocks(TOP / "docs/reference/object/options.md", "yaml")[0])
    text = "".join(block for page in OBJECT_PAGES for block in blocks(page, "sh"))
    text += run(binary(), "-h").stdout.replace("  $ ", "")
    commands = re.findall(r"^ocache (.*)", text.replace("/etc/ocache.yaml", str(config)), re.M)
    assert len(commands) >= 7
    Certificates(tmp_path).issue("node")
    (tmp_path / "tokens").write_text("secret\n")
    for command in commands:
        args = [*shlex.split(command), "-disk", tmp_path / "data", "-check-config"]
        done = run(binary(), *args, cwd=tmp_path)
        assert done.returncode == 0, (command, done.stderr)


def test_the_page_of_messages_has_only_real_ones():
    page = (TOP / "docs/reference/object/messages.md").read_text()
    programs = Path(binary()).read_bytes() + (build() / "src/apps/ocachecli").read_bytes()
    cells = re.findall(r"^\|([^|]*)\|", page, re.M)
    messages = re.findall(r"`([^`]+)`", "".join(cells))
    assert len(messages) > 30
    assert [m for m in messages if m.encode() not in programs] == []
