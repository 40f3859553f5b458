"""Reads and replaces the tables in a section of a performance page."""

import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TABLE = re.compile(r"(?:^\|.*\n)+", re.M)
ORIGIN = re.compile(r"^Measured on (.*), at commits (\w+) to \w+\.$", re.M)
SPREAD = re.compile(r"([\d,.]+) \(([\d,.]+) to ([\d,.]+)\)")


def path_of(cache: str) -> Path:
    return ROOT / f"docs/reference/{cache}/performance.md"


def section_of(page: str, heading: str) -> str:
    """Its text up to the next heading of any level."""
    found = re.search(rf"^#+ {re.escape(heading)}\n(?:(?!#).*\n)*", page, re.M)
    if found is None:
        raise ValueError(f"the performance page has no section '{heading}'")
    return found[0]


def tables_of(page: str, heading: str) -> list[str]:
    return TABLE.findall(section_of(page, heading))


def rows_of(table: str) -> list[list[str]]:
    """The cells, with the header first."""
    header, _rule, *rows = table.splitlines()
    return [[cell.strip() for cell in row[1:-1].split("|")] for row in (header, *rows)]


def number(text: str) -> float:
    return float(text.split()[0].replace(",", ""))


def with_tables(page: str, heading: str, tables: list[str]) -> str:
    """Replaces the section's first tables."""
    old, remaining = section_of(page, heading), iter(tables)
    new, count = TABLE.subn(lambda _: next(remaining), old, count=len(tables))
    if count < len(tables):
        raise ValueError(f"the section '{heading}' has {count} tables instead of {len(tables)}")
    return page.replace(old, new)


def with_origin(page: str, machine: str, commit: str) -> str:
    """Adds a run to the page's line on hardware and commits, which also covers older tables."""
    found = ORIGIN.search(page)
    if found is None:
        raise ValueError("the performance page has no line 'Measured on …, at commits … to ….'")
    machines, oldest = found.groups()
    if machine not in machines.split(" and on "):
        machines += f" and on {machine}"
    return page.replace(found[0], f"Measured on {machines}, at commits {oldest} to {commit}.")


def checked_figures(published: str, measured: str) -> Iterator[tuple[bool, str]]:
    """For each published figure with a range: whether the measured median is in it, and both."""
    (header, *old_rows), (_, *new_rows) = rows_of(published), rows_of(measured)
    for old_row in old_rows:
        # A name can recur, and the order is the same in both tables.
        new_row = next((row for row in new_rows if row[0] == old_row[0]), None)
        if new_row is None:
            yield False, f"{old_row[0]}: not measured, or only noise"
            continue
        new_rows.remove(new_row)
        for title, old, new in zip(header, old_row, new_row, strict=True):
            if spread := SPREAD.match(old):
                agrees = number(spread[2]) <= number(new) <= number(spread[3])
                yield agrees, f"{old_row[0]}; {title}: published {old}, measured {new}"
