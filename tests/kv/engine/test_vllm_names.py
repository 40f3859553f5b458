"""An engine checks the names of vLLM that its features use, and no others."""

import pytest
from engines import tokens

CONNECTOR = "CONNECTOR CONNECTOR_WORKER PREEMPTIONS"
EVENTS = {"enable_kv_cache_events": True, "publisher": "null"}


def names_of(in_turn, kind, options, lost=False):
    calls = [("reply", {"prompt": tokens(1, 260)})] * 2
    calls.append(("names", {"adapter": options.get("adapter", "connector")}))
    ((cold, warm, report),) = in_turn(kind, options, calls=calls, watch_names={"lost": lost})
    assert warm == [256, cold[1]]
    assert report["unchecked"] == []
    print(kind, options, "needs", report["count"], "names")
    return set(report["lists"])


@pytest.mark.parametrize(
    ("kind", "options", "lists"),
    [
        ("dense", {}, CONNECTOR),
        ("dense", {"adapter": "tier"}, "TIER STORED_CONFIG"),
        ("dense", {"enable_lora": True}, f"{CONNECTOR} LORA LORA_FILES LORA_WORKER"),
        ("dense", {"kv_events_config": EVENTS}, f"{CONNECTOR} EVENTS TOKENS"),
        ("dense", {"extra": {"orbitkv.share": "ranks"}}, f"{CONNECTOR} PORTABLE"),
        ("gemma3", {}, f"{CONNECTOR} HYBRIDS WINDOWS"),
        ("mamba", {"prefix_match_unit": 16}, f"{CONNECTOR} EXPERTS HYBRIDS STATES STATES_WORKER"),
        ("images", {}, f"{CONNECTOR} MEDIA CONNECTOR_MEDIA"),
    ],
)
def test_only_the_names_of_its_features_are_checked(in_turn, kind, options, lists):
    assert names_of(in_turn, kind, options) == {"ANY", "WORKER", *lists.split()}


def test_without_the_names_for_speed_an_engine_warns_and_hits(call, in_turn):
    names_of(in_turn, "dense", {}, lost=True)
    assert "may be read ahead (vLLM lacks a name); loads and saves may take longer" in call.log
