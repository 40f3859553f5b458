"""Lets MkDocs build pages that are written to be read as plain Markdown in the repository."""

import logging
import os
import re
import shutil
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, InclusionLevel

LINK = re.compile(r"\[([^\[\]]+)\]\((?!https?:)([^)#]+)([^)]*)\)")
DIAGRAM = re.compile(r'<pre><code class="language-mermaid">(.*?)</code></pre>', re.S)
ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
SOURCE = "source/"  # Where the site has the pages from outside DOCS.
MERMAID = ROOT / ".deps/site/mermaid.min.js"


def on_config(config: Any) -> None:
    """Each section of the manual's index becomes a section of the navigation."""
    config.nav = [{"Contents": "README.md"}]
    index = Path(config.docs_dir, "README.md").read_text(encoding="utf-8")
    for section in index.split("\n## ")[1:]:
        title, _, body = section.partition("\n")
        config.nav.append({title: [{name: path} for name, path, _ in LINK.findall(body)]})


def site_path(file: Path) -> str | None:
    """Where the site has this file of the repository. Of source files it has only Markdown."""
    if file.is_relative_to(DOCS):
        return str(file.relative_to(DOCS))
    if file.suffix == ".md":
        return SOURCE + str(file.relative_to(ROOT))
    return None


def on_files(files: Any, config: Any) -> None:
    """Adds the pages outside the manual that can be reached from it, such as folders' READMEs."""
    pending = list(DOCS.rglob("*.md"))
    while pending:
        page = pending.pop()
        for link in LINK.finditer(page.read_text(encoding="utf-8")):
            target = (page.parent / link[2]).resolve()
            path = site_path(target)
            if path and target.is_file() and path not in files.src_uris:
                hidden = InclusionLevel.NOT_IN_NAV
                files.append(
                    File.generated(config, path, abs_src_path=str(target), inclusion=hidden)
                )
                pending.append(target)


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """A link to a file that the site lacks becomes its path in the repository."""

    def replace(link: re.Match[str]) -> str:
        target = (Path(page.file.abs_src_path).parent / link[2]).resolve()
        if not target.exists():
            return link[0]
        if on_site := site_path(target):
            return (
                f"[{link[1]}]({os.path.relpath(on_site, Path(page.file.src_uri).parent)}{link[3]})"
            )
        path = target.relative_to(ROOT)
        if link[1].endswith(f"{path.name}`"):
            return f"`{path}`"
        return f"{link[1]} (`{path}`)"

    return LINK.sub(replace, markdown)


def on_page_content(html: str, page: Any, **_: Any) -> str:
    """Shows tables and diagrams as GitHub does."""
    # MkDocs keeps the backslash of an escaped bar in a table's code.
    html = re.sub(r"<td>.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)
    if MERMAID.exists() and DIAGRAM.search(html):
        root = "../" * page.url.count("/")
        html = DIAGRAM.sub(r'<div class="mermaid">\1</div>', html)
        html += f'<script src="{root}{MERMAID.name}"></script>'
    return html


def on_post_build(config: Any) -> None:
    """The site gets its own copy of Mermaid, so that it loads nothing from other sites."""
    if MERMAID.exists():
        shutil.copy(MERMAID, config.site_dir)
    else:
        logging.getLogger("mkdocs").info("Diagrams stay source text; run tools/deps site first")
