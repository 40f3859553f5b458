"""`orbitkv doctor --engine` and `bench --engine` against real servers in bfloat16, as on a GPU."""

import json
import re
from types import SimpleNamespace

import kinds
import pytest
from engines import Server, connector_config
from sharing import two_managers

from orbitkv import cli

KEY = "the-key"
HIT = 992  # the whole blocks of the longest prompt that fits


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("doctor")
    zeroed = folder / "zeroed"
    zeroed.touch()
    with two_managers(folder) as (kv, a, b), pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZEROED_LAYER", str(zeroed))
        patch.setenv("VLLM_API_KEY", KEY)
        options = {
            **kinds.options_of("dense"),
            "dtype": "bfloat16",
            "kv_cache_memory_bytes": 4 << 20,
        }
        zeroing = {"kv_connector": "ZeroingConnector"}
        zeroing |= {"kv_connector_module_path": "zeroing_connector"}
        first = Server(kv, "first", connector_config(a.socket) | zeroing, **options)
        second = DefaultServer(kv, "second", connector_config(b.socket), **options)
        first.wait_ready()
        second.wait_ready()
        urls = [f"http://127.0.0.1:{server.port}" for server in (first, second)]
        yield SimpleNamespace(first=urls[0], second=urls[1], zeroed=zeroed, a=a)


class DefaultServer(Server):
    """Its replies do not say how many tokens hit."""

    def spawn(self, **streams):
        self.command.remove("--enable-prompt-tokens-details")
        super().spawn(**streams)


@pytest.fixture
def site(servers):
    servers.zeroed.write_text("")
    return servers


def doctor(capsys, first, second, *words):
    code = cli.main(["doctor", "--engine", first, "--engine", second, *words])
    return code, "".join(capsys.readouterr())


def test_one_server_reports_its_state_before_it_has_had_a_request(site, capsys):
    assert cli.main(["doctor", "--engine", site.first, "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert (report["modes"], report["connected"]) == ({site.first: "full"}, True)


def test_a_good_cache_passes(site, capsys):
    code, text = doctor(capsys, site.first, site.second + "/v1/")
    assert code == 0, text
    hits = re.findall(r"^(\w+) .*: (\d+) tokens hit, first token after \d+ ms$", text, re.M)
    assert hits == [("first", "0"), ("second", str(HIT)), ("cold", "0")]


def test_a_server_may_report_the_hit_in_its_reply(site, capsys):
    code, text = doctor(capsys, site.second, site.first, "--json", "--prompt-tokens=100")
    assert code == 0, text
    assert json.loads(text)["hit_tokens"] == {"first": 0, "second": 96, "cold": 0}


@pytest.mark.parametrize("layer", range(4))
def test_one_zeroed_layer_fails(site, capsys, layer):
    site.zeroed.write_text(str(layer))
    code, text = doctor(capsys, site.first, site.second)
    assert code == 1, text
    assert f"{HIT} tokens hit" in text
    assert "the restored blocks are probably wrong" in text


def test_a_hit_in_the_servers_own_cache_fails(site, capsys):
    code, text = doctor(capsys, site.first, site.first)
    assert code == 1, text
    assert "do both URLs lead to one server?" in text


@pytest.mark.parametrize(("key", "message"), [("", "needs an API key"), ("x", "refused the API")])
def test_a_missing_or_wrong_key_is_named(site, capsys, monkeypatch, key, message):
    monkeypatch.setenv("VLLM_API_KEY", key)
    code, text = doctor(capsys, site.first, site.second)
    assert code == 1, text
    assert message in text


@pytest.mark.long
@pytest.mark.parametrize("layer", ["", "1"])
def test_the_benchmark_tells_rounding_from_wrong_blocks(site, capsys, layer):
    site.zeroed.write_text(layer)
    code = cli.main(["bench", "--engine", site.first, "--prompts=2", "--json"])
    result = json.loads(capsys.readouterr().out)
    print(result)
    assert (code, result["verdict"] == "wrong_output") == (bool(layer), bool(layer))


def test_no_hit_fails(site, capsys):
    """This test ends manager a, so it comes last."""
    assert site.a.stop() == 0
    code, text = doctor(capsys, site.first, site.second)
    assert code == 1, text
    assert "FAILED   no token hit" in text
