"""Lets MkDocs build pages that are written to be read as plain Markdown in the repository."""

import logging
import re
import shutil
from pathlib import Path
from typing import Any

LINK = re.compile(r"\[([^\[\]]+)\]\((?!https?:)([^)#]+)[^)]*\)")
DIAGRAM = re.compile(r'<pre><code class="language-mermaid">(.*?)</code></pre>', re.S)
MERMAID = Path(__file__).resolve().parents[1] / ".deps/site/mermaid.min.js"


def on_config(config: Any) -> None:
    """Each section of the manual's index becomes a section of the navigation."""
    config.nav = [{"Contents": "README.md"}]
    index = Path(config.docs_dir, "README.md").read_text(encoding="utf-8")
    for section in index.split("\n## ")[1:]:
        title, _, body = section.partition("\n")
        config.nav.append({title: [{name: path} for name, path in LINK.findall(body)]})


def on_page_markdown(markdown: str, page: Any, config: Any, **_: Any) -> str:
    """The site has no source files, so a link to one becomes its path in the repository."""
    docs = Path(config.docs_dir).resolve()

    def replace(link: re.Match[str]) -> str:
        target = (Path(page.file.abs_src_path).parent / link[2]).resolve()
        if target.is_relative_to(docs) or not target.exists():
            return link[0]
        path = target.relative_to(docs.parent)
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
