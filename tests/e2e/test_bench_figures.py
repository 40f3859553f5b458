"""The rules by which the benchmarks' rounds become published figures."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "bench"))

import pages  # noqa: E402
import rounds  # noqa: E402
import tables  # noqa: E402

# It differs from 100 by 1, 2, 3, 5 and 40 %, so the noise without the worst round is 5 %.
CONTROL = [101, 102, 103, 105, 140]
PAGE = """# Title

Measured on 2 cores, at commits aaa to bbb.

## Speed

| Case | Rate |
|---|---|
| get | 1,200 (900 to 1,300) |

## Size

| Case | Bytes |
|---|---|
| get | 7 |
"""


@pytest.mark.parametrize(
    ("rival", "published"),
    [
        ([104, 104, 104, 104, 104], "1.04 (1.04 to 1.04), tie"),
        ([96, 96, 96, 96, 96], "0.96 (0.96 to 0.96), tie"),
        ([106, 106, 106, 106, 106], "1.06 (1.06 to 1.06)"),
        ([90, 90, 90, 90, 90], "0.90 (0.90 to 0.90)"),
        ([150, 150, 150, 150, 80], "1.50 (0.80 to 1.50)"),
        ([150, 150, 150, 90, 80], "1.50 (0.80 to 1.50), tie"),
    ],
)
def test_a_difference_counts_beyond_the_noise_and_if_most_rounds_agree(rival, published):
    times = {"ours": [100] * 5, rounds.CONTROL: CONTROL, "rival": rival}
    measured = {name: [{"ms": ms} for ms in each] for name, each in times.items()}
    assert str(rounds.over_ours(measured, "ms", "ours", "rival")) == published
    assert rounds.ours_over(measured, "ms", "ours", "rival").is_tie == published.endswith("tie")


@pytest.mark.parametrize(
    ("ratio", "noise", "hidden"), [(1.1, 1.2, False), (1.1, 1.3, True), (0.5, 1.3, False)]
)
def test_large_noise_hides_a_tie_but_never_a_loss(ratio, noise, hidden):
    assert rounds.Comparison([ratio] * 5, noise).is_only_noise == hidden


def test_figures_have_three_significant_digits():
    shown = [rounds.rounded(number) for number in (0, 0.17123, 2, 9.996, 1261269)]
    assert shown == ["0", "0.171", "2.00", "10.0", "1,260,000"]


def test_a_round_ends_before_the_next_begins_and_the_order_varies():
    calls = []

    def measure(name, number):
        calls.append((number, name))
        return {"number": number}

    measured = rounds.interleave("abc", 40, measure)
    assert all(rounds.column(measured, name, "number") == list(range(40)) for name in "abc")
    assert [number for number, _ in calls] == sorted(number for number, _ in calls)
    assert len({name for _, name in calls[::3]}) > 1


def test_a_new_table_changes_only_its_own_section():
    table = tables.table(["Case", "Rate"], [["put", 5]])
    expected = PAGE.replace("| get | 1,200 (900 to 1,300) |", "| put | 5 |")
    assert pages.with_tables(PAGE, "Speed", [table]) == expected
    with pytest.raises(ValueError, match="has 1 tables instead of 2"):
        pages.with_tables(PAGE, "Speed", [table, table])


@pytest.mark.parametrize(
    ("machine", "named"), [("2 cores", "2 cores"), ("192 cores", "2 cores and on 192 cores")]
)
def test_a_new_run_keeps_the_origin_of_the_other_tables(machine, named):
    page = pages.with_origin(pages.with_origin(PAGE, machine, "ccc"), machine, "ddd")
    assert page == PAGE.replace("2 cores", named).replace("bbb", "ddd")


@pytest.mark.parametrize("cache", ["kv", "object"])
def test_a_page_gives_its_origin_once_and_has_the_generated_sections(cache):
    page = pages.path_of(cache).read_text()
    assert len(pages.ORIGIN.findall(page)) == page.count("Measured on") == 1
    assert all(pages.tables_of(page, s.heading) for s in tables.SECTIONS if s.cache == cache)


@pytest.mark.parametrize("section", tables.SECTIONS[:2], ids=lambda section: section.heading)
def test_resumed_conversations_fill_the_published_columns(section):
    def event(ours_ms):
        times = {"orbitkv": ours_ms, rounds.CONTROL: ours_ms, "no connector": 800}
        return {name: [{"ttft_ms": ms, "prefill_tokens": ms / 10}] for name, ms in times.items()}

    output = json.dumps({"moved": event(100), "restarted": event(200)})
    (table,) = section.tables(dict.fromkeys(section.benchmarks, output))
    header, ours, _control, alone = pages.rows_of(table)
    (published,) = pages.tables_of(pages.path_of("kv").read_text(), section.heading)
    assert header == pages.rows_of(published)[0]
    assert ours == ["orbitkv", "100 (100 to 100)", "", "10", "200 (200 to 200)", "", "20"]
    assert (alone[2], alone[5]) == ("8.00 (8.00 to 8.00)", "4.00 (4.00 to 4.00)")


@pytest.mark.parametrize(("median", "agrees"), [("899", False), ("1,300", True), ("1,310", False)])
def test_a_second_run_agrees_if_its_median_is_in_the_published_range(median, agrees):
    (published,) = pages.tables_of(PAGE, "Speed")
    measured = tables.table(["Case", "Rate"], [["get", f"{median} (1 to 9,000)"]])
    assert [each for each, _ in pages.checked_figures(published, measured)] == [agrees]


def test_the_plots_show_the_published_tables(tmp_path):
    subprocess.run([sys.executable, ROOT / "bench/plot", "--out", tmp_path], check=True)
    for name in ("object.svg", "resume.svg"):
        assert (tmp_path / name).read_bytes() == (ROOT / "docs/images" / name).read_bytes()
