"""Lets MkDocs build pages that are written to be read as plain Markdown in the repository."""

import re
from pathlib import Path
from typing import Any

LINK = re.compile(r"\[([^\[\]]+)\]\((?!https?:)([^)#]+)[^)]*\)")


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


def on_page_content(html: str, **_: Any) -> str:
    """Unlike GitHub, MkDocs keeps the backslash of an escaped bar in a table's code."""
    return re.sub(r"<td>.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)
