"""Options, files and names as people write them."""

import json
import os
import pty
import pwd
import re
import shlex
import socket
import ssl
import subprocess
import threading
from pathlib import Path

import pytest
from certs import Certificates
from cli import Cli, PyServer, clean_env
from gossip_keys import key as gossip_key
from gossip_keys import write_keys
from harness import ROOT, binary, wait_for
from test_options import printed, run
from test_tls import curl, start

BOM = "\ufeff"
CLUSTER = ["-cluster-enabled", "-node-id", "a", "-cluster-addr", "127.0.0.1:0"]
SAVED_AS = {
    "bom": lambda text: (BOM + text).encode(),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "blanks": lambda text: text.replace("\n", "  \n").encode(),
    "indented": lambda text: re.sub(r"^(?=.)", "  ", text, flags=re.MULTILINE).encode(),
    "utf16le": lambda text: (BOM + text.replace("\n", "\r\n")).encode("utf-16-le"),
    "utf16be": lambda text: (BOM + text).encode("utf-16-be"),
}


def values(*args, env=None):
    return {name: value for name, (value, _) in printed(*args, env=env).items()}


def write(path, data, mode=0o600):
    path.write_bytes(data if isinstance(data, bytes) else data.encode())
    path.chmod(mode)
    return str(path)


# ---- options ----


@pytest.mark.parametrize(
    ("name", "written", "meant"),
    [
        ("max-disk-usage", "20Gi", "20GiB"),
        ("max-disk-usage", "30 GiB", "30GiB"),
        ("max-disk-usage", "1.5 gb", "1536MiB"),
        ("memory", "Auto", "auto"),
        ("request-logging", "yes", "true"),
        ("request-logging", "ON", "true"),
        ("request-logging", "Off", "false"),
        ("eviction-policy", "S3FIFO", "s3fifo"),
        ("ttl", "24h", "86400"),
        ("ttl", "7d", "604800"),
        ("ttl", "1H 30M", "5400"),
        ("drain-timeout", "2 min", "2m0s"),
        ("disk", "~/cache", '"/home/ann/cache"'),
        ("tls-key", "~root/key", json.dumps(pwd.getpwnam("root").pw_dir + "/key")),
        ("ports-file", "~", '"/home/ann"'),
        ("disk", "/srv/~/a b", '"/srv/~/a b"'),
        ("listen-addr", ":1", '":1"'),
    ],
)
def test_a_value_means_the_same_from_every_source(tmp_path, name, written, meant):
    env = {"HOME": "/home/ann"}
    variable = "OCACHE_" + name.upper().replace("-", "_")
    file = write(tmp_path / "c.yaml", f"{name.upper()}: {json.dumps(written)}\n")
    assert values(f"-{name}={written}", env=env)[name] == meant
    assert values(env={**env, variable: f" {written} \r"})[name] == meant
    assert values("-config", file, env=env)[name] == meant


@pytest.mark.parametrize("ttl", ["500ms", "1.5s", "1M", "-1h", "100000d", "1h30", "1 0"])
def test_a_time_to_live_is_never_guessed(ttl):
    r = run(f"-ttl={ttl}", "-print-config")
    assert r.returncode == 2
    assert f'bad value "{ttl}" (flag -ttl)' in r.stderr


def test_empty_values_are_not_set(tmp_path):
    file = write(tmp_path / "c.yaml", 'ttl:\nseeds: ~\ndisk: ""\nv: null\nworkers: 3\nnode-id: a\n')
    env = {
        "OCACHE_WORKERS": "",
        "OCACHE_SYNC": "\r",
        "OCACHE_LISTEN_ADDR": "",
        "OCACHE_NODE_ID": "",
    }
    # An empty variable still clears a text whose default is empty.
    assert values("-config", file, env=env) == {**values(), "workers": "3"}


@pytest.mark.parametrize("seeds", ["[a:1, b:2]", "\n  - a:1\n  -\n  - 'b:2'", "a:1,b:2"])
def test_seeds_as_a_list(tmp_path, seeds):
    file = write(tmp_path / "c.yaml", f"seeds: {seeds}\n")
    assert values("-config", file)["seeds"] == '"a:1,b:2"'


@pytest.mark.parametrize("form", SAVED_AS)
def test_configuration_file_as_editors_save_it(tmp_path, form):
    file = write(tmp_path / "c.yaml", SAVED_AS[form]("ttl: 5\ndisk: /srv/é\n"))
    assert values("-config", file) == {**values(), "ttl": "5", "disk": '"/srv/é"'}


def test_a_directory_that_exists_as_written_keeps_its_values(new_node, tmp_path):
    """Earlier releases created it."""
    (tmp_path / "old\r").mkdir()
    n = new_node(directory=tmp_path / "old\r")
    assert (tmp_path / "old\r" / "FORMAT").exists()
    assert "disk (flag -disk) starts or ends with a blank, a carriage return" in n.log()
    new_node(directory=tmp_path / "new\r")
    assert sorted(os.listdir(tmp_path)) == ["new", "old\r"]


def test_options_without_effect_are_warned_of(new_node, tmp_path):
    flags = [
        "-seeds",
        "127.0.0.1:1",
        "-gossip-label",
        "x",
        "-sync-interval",
        "2s",
        "-tokens",
        "512",
    ]
    checked = run(*flags, "-disk", str(tmp_path), "-check-config")
    assert checked.returncode == 0
    for text in (checked.stderr, new_node(*flags).log()):
        assert re.findall(r"([a-z-]+) \(flag \S+\) has no effect without (\S+?)[: ]", text) == [
            ("sync-interval", "-sync"),
            ("seeds", "-cluster-enabled"),
            ("gossip-label", "-cluster-enabled"),
        ]


def test_cli_takes_durations_and_keeps_prefixes(node, key, tmp_path):
    cli = Cli(f"127.0.0.1:{node.grpc_port}")
    cli.ok("put", key + " ", "v", "--ttl", "1h", "--mode", "Simple")
    cli.ok("put", key + "x", "v", env=clean_env(OCACHECLI_TTL="", OCACHECLI_TIMEOUT="1m\r"))
    assert json.loads(cli.ok("stat", key + " ", "--json"))["expires"] is not None
    assert json.loads(cli.ok("stat", key + "x", "--json"))["expires"] is None
    assert cli.ok("list", "--prefix", key + " ") == f"{key} \n".encode()
    cli.ok("get", key + "x", "--output", str(tmp_path / "out "))
    assert os.listdir(tmp_path) == ["out "]


def test_the_kv_manager_reads_values_the_same_way():
    """It stops at the last check, after it has understood all of them."""
    flags = [
        "--pool-size=1 Gi",
        "--log-level=WARN",
        "--enable-prometheus=no",
        "--membership-ttl-secs=1m",
    ]
    env = clean_env(ORBITKV_TRANSFER_PORT="", ORBITKV_QUERY_BUDGET="1025Mi\r")
    r = subprocess.run(
        [Path(binary()).with_name("orbitkv-cache-manager"), *flags],
        env=env,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert "--query-budget is larger than --pool-size" in r.stderr


# ---- -check-config ----


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    """ca signs the intermediate CAs issuer and sibling."""
    p = Certificates(tmp_path_factory.mktemp("pki"))
    for name in ("issuer", "sibling"):
        p.issue(name, "ca", "basicConstraints=critical,CA:true\nkeyUsage=keyCertSign")
    return p.issue("node", "issuer").issue("app", "issuer").issue("stranger", "sibling")


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        ("-memory 8", "8 bytes of memory for values"),
        ("-tls-cert {pki}/node.pem", "only the certificate is given"),
        ("-tls-cert {pki}/node.pem -tls-key {pki}/app.key", "does not match the certificate"),
        ("-tls-client-ca {pki}/ca.pem", "no server certificate"),
        ("-auth-token-file {tmp}/none", "cannot read the token file"),
        (" ".join(CLUSTER) + " -gossip-keys {tmp}/file", "line 1 is not a base64 key"),
        ("-disk {tmp}", "and no FORMAT"),
        ("-disk {tmp}/newer", "has format 4"),
        ("-disk {tmp}/file", "Not a directory"),
        ("-disk {tmp}/file/below", "Not a directory"),
        ("-disk /proc/ocache", "data directory"),
        ("-ports-file {tmp}/none/ports", "cannot write the ports file"),
        ("-listen-http 192.0.2.1:0", "no interface of this machine has that address"),
    ],
)
def test_check_config_refuses_what_a_start_refuses(pki, tmp_path, flags, says):
    write(tmp_path / "file", "text\n")
    (tmp_path / "newer").mkdir()
    write(tmp_path / "newer" / "FORMAT", "ocache objects 4\n")
    args = [
        "-disk",
        str(tmp_path / "data"),
        "-listen-addr",
        "127.0.0.1:0",
        "-listen-http",
        "127.0.0.1:0",
    ]
    args += [word.format(pki=pki.directory, tmp=tmp_path) for word in flags.split()]
    before = sorted(tmp_path.rglob("*"))
    checked = run(*args, "-check-config")
    assert (checked.returncode, checked.stdout) == (2, "")
    assert says in checked.stderr
    assert sorted(tmp_path.rglob("*")) == before
    started = run(*args, timeout=60)
    assert started.returncode == 1
    assert says in started.stderr


def test_check_config_beside_the_running_node(node):
    args = ["-disk", node.directory, "-listen-addr", f"127.0.0.1:{node.grpc_port}", "-check-config"]
    assert run(*args).returncode == 0
    clash = run(*args, "-listen-http", f":{node.grpc_port}")
    assert clash.returncode == 2
    assert f"-listen-addr and -listen-http both use port {node.grpc_port}" in clash.stderr


# ---- token, key and PEM files ----


@pytest.mark.parametrize("form", SAVED_AS)
def test_secrets_as_editors_save_them(new_node, pki, tmp_path, form):
    def saved(name, *parts):
        """Several parts are files that were joined with cat."""
        write(tmp_path / name, b"".join(SAVED_AS[form](part) for part in parts))
        return f"~/{name}"

    def pem(*names):
        return [pki.read(name).decode() for name in names]

    home = {"HOME": str(tmp_path)}
    one = form.startswith("utf16")  # joining those gives no UTF-16 file
    chain, authorities = pem("node.pem", "issuer.pem"), pem("other-ca.pem", "ca.pem")
    n = new_node(
        *("-tls-cert", saved("cert", *(["".join(chain)] if one else chain))),
        *("-tls-key", saved("key", *pem("node.key"))),
        *("-auth-token-file", saved("tokens", "# é\nsecret\nother\n")),
        env=home,
        wait_ready=False,
    )
    wait_for(lambda: curl(n, "/ready", "-k")[1] == 200, 60, "readiness")
    ca = saved("ca", *(["".join(authorities)] if one else authorities))
    cli = Cli(f"localhost:{n.grpc_port}")
    cli.ok(
        "put",
        "k",
        "v",
        "--tls-ca",
        ca,
        "--token-file",
        saved("mine", "secret\n"),
        env=clean_env(**home),
    )
    assert curl(n, "/v1/cache", "-k", "-H", "Authorization: Bearer secret")[1] == 200
    assert curl(n, "/v1/cache", "-k", "-H", "Authorization: Bearer SECRET")[1] == 401


@pytest.mark.cluster
@pytest.mark.parametrize("form", SAVED_AS)
def test_cluster_files_as_editors_save_them(new_node, tmp_path, form):
    (tmp_path / "data" / "coordinator").mkdir(parents=True)
    write(tmp_path / "data/coordinator/ring-tokens", SAVED_AS[form]('{"Tokens":\n[7, 8]}\n'))
    keys = write(tmp_path / "keys", SAVED_AS[form](f"{gossip_key(1)}\n{gossip_key(2)}\n"))
    n = new_node(*CLUSTER, "-tokens", "2", "-gossip-keys", keys)
    with n.client() as c:
        ring = c.stub.GetTopology(c.pb.GetTopologyRequest(), timeout=60).topology.ring_config
    assert [(t.node_id, list(t.tokens)) for t in ring.node_tokens] == [("a", [7, 8])]


@pytest.mark.cluster
def test_unreadable_ring_tokens_are_kept_aside(new_node, tmp_path):
    folder = tmp_path / "data" / "coordinator"
    folder.mkdir(parents=True)
    kept = {"ring-tokens.bad": '{"tokens":[7,]}', "ring-tokens.bad.1": "8"}
    for name, text in kept.items():
        write(folder / "ring-tokens", text)
        n = new_node(*CLUSTER)
        wait_for((folder / "ring-tokens").exists, 60, "new tokens")
        assert f"it is kept as coordinator/{name} and" in n.log()
        assert n.stop() == 0
    assert {name: (folder / name).read_text() for name in kept} == kept


@pytest.mark.cluster
def test_gossip_keys_as_kubernetes_mounts_them(new_node, tmp_path):
    keys = tmp_path / "keys"
    keys.symlink_to(write_keys(tmp_path / "..data", gossip_key(1), mode=0o440))
    assert new_node(*CLUSTER, "-gossip-keys", str(keys)).stop() == 0
    keys.chmod(0o644)
    r = run(*CLUSTER, "-disk", str(tmp_path / "data"), "-gossip-keys", str(keys), "-check-config")
    assert r.returncode == 2
    assert "accessible to all users" in r.stderr


# ---- TLS ----


def identity(pki, name, prefix="--tls-"):
    return [prefix + "cert", pki.path(f"{name}.pem"), prefix + "key", pki.path(f"{name}.key")]


def test_an_intermediate_ca_is_trusted_and_its_sibling_is_not(new_node, pki):
    n = start(
        new_node,
        pki,
        "-tls-client-ca",
        pki.path("issuer.pem"),
        ready_args=identity(pki, "app", "--"),
    )
    cli = Cli(f"localhost:{n.grpc_port}")
    cli.ok("put", "k", "v", "--tls-ca", pki.path("issuer.pem"), *identity(pki, "app"))
    cli.fails("get", "k", "--tls-ca", pki.path("issuer.pem"), *identity(pki, "stranger"))
    reason = "TLS handshakes failed, the last with: unable to get local issuer certificate"
    wait_for(lambda: reason in n.log(), 60, "the refusal in the log")
    assert "not accepted" in cli.fails(
        "get", "k", "--tls-ca", pki.path("sibling.pem"), *identity(pki, "app")
    )


@pytest.mark.parametrize(
    ("extension", "accepted", "refused"),
    [
        (
            "subjectAltName=DNS:a.cache.test,DNS:*.pool.test,DNS:x*.cache.test,IP:fe80::1",
            ["a.cache.test", "A.Cache.Test.", "b.pool.test", "[fe80::1]", "fe80::1%lo"],
            ["common.test", ".cache.test", "pool.test", "a.b.pool.test", "xy.cache.test", "."],
        ),
        ("subjectAltName=IP:127.0.0.1", ["127.0.0.1"], ["common.test"]),
        ("extendedKeyUsage=serverAuth", ["common.test"], ["127.0.0.1"]),
    ],
)
def test_server_names(new_node, pki, extension, accepted, refused):
    pki.issue("named", "ca", extension, "common.test")
    n = start(new_node, pki, cert="named")
    cli = Cli(f"127.0.0.1:{n.grpc_port}")
    flags = ["list", "--mode", "simple", "--tls-ca", pki.path("ca.pem"), "--tls-server-name"]
    for name in accepted:
        cli.ok(*flags, name)
    for name in refused:
        assert "mismatch" in cli.fails(*flags, name), name
    assert ("has no subjectAltName" in n.log()) == ("subjectAltName" not in extension)


def test_tls_1_2_is_accepted_only_when_asked_for(new_node, pki, tmp_path):
    old = ["--cacert", pki.path("issuer.pem"), "--tls-max", "1.2"]
    assert curl(start(new_node, pki, directory=tmp_path / "new"), "/health", *old)[0] == 35
    n = start(new_node, pki, "-tls-min-version", "1.2")
    assert curl(n, "/health", *old, "--http2")[:3] == (0, 200, "2")
    assert curl(n, "/health", *old, "--ciphers", "ECDHE-ECDSA-AES128-SHA256")[0] == 35  # CBC
    value = "v" * 1_000_000
    assert (
        curl(n, "/v1/cache/k", *old, "-T", write(tmp_path / "value", value), "-H", "Expect:")[1]
        == 200
    )
    assert curl(n, "/v1/cache/k", *old, "-H", "Accept: application/octet-stream")[4] == value


@pytest.mark.parametrize(
    ("version", "reached"), [("1.2", {("localhost", "TLSv1.2")}), ("1.3", set())]
)
def test_the_client_sends_the_name_without_its_dot_and_can_use_tls_1_2(pki, version, reached):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(pki.path("node.pem"), pki.path("node.key"))
    names, seen = [], set()
    context.sni_callback = lambda _socket, name, _context: names.append(name)

    def serve(listener):
        while True:
            try:
                plain = listener.accept()[0]
            except OSError:
                return
            try:
                with plain, context.wrap_socket(plain, server_side=True) as secure:
                    seen.add((names[-1], secure.version()))
            except OSError:
                continue

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=serve, args=(listener,), daemon=True)
        server.start()
        flags = [
            "--tls-ca",
            pki.path("issuer.pem"),
            "--tls-server-name",
            "localhost.",
            "--tls-min-version",
            version,
        ]
        Cli(f"127.0.0.1:{listener.getsockname()[1]}").fails("get", "k", "--mode", "simple", *flags)
        listener.shutdown(socket.SHUT_RDWR)
        server.join(60)
    assert seen == reached


# ---- terminals ----

STEERING = "\x1b[2J\x9b1m\x7f"
ESCAPED = r"\x1b[2J\xc2\x9b1m\x7f"


def on_terminal(cli, *args):
    """What standard output and standard error send to a terminal."""
    master, slave = pty.openpty()
    with open(master, "rb", buffering=0) as screen:
        process = subprocess.Popen(cli.command(*args), stdout=slave, stderr=slave, env=clean_env())
        os.close(slave)
        sent = b""
        try:
            while piece := screen.read(65536):
                sent += piece
        except OSError:  # the last writer has closed it
            pass
        process.wait(60)
    text = sent.decode().replace("\r\n", "\n")
    assert not re.search(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]", text), text
    return text


def test_keys_and_values_do_not_steer_a_terminal(node, key):
    cli = Cli(f"127.0.0.1:{node.grpc_port}")
    name, value = key + STEERING, f"é\t{STEERING}\n".encode()
    cli.ok("put", name, stdin=value)
    assert on_terminal(cli, "get", name) == f"é\t{ESCAPED}\n"
    assert on_terminal(cli, "mget", name, name + "x") == (
        f"{key}{ESCAPED} {len(value)}\né\t{ESCAPED}\n\n{key}{ESCAPED}x -\n"
    )
    assert json.loads(on_terminal(cli, "list", "--prefix", key, "--json")) == [name]
    assert cli.ok("mget", name) == f"{name} {len(value)}\n".encode() + value + b"\n"
    for wrong in (
        [STEERING],
        ["--" + STEERING],
        ["cluster", STEERING],
        ["get", "k", "-o", f"/none/{STEERING}"],
    ):
        assert ESCAPED in on_terminal(cli, *wrong)
    assert ESCAPED in run("-" + STEERING).stderr


@pytest.mark.cluster
def test_names_of_nodes_do_not_steer_a_terminal():
    with PyServer("--control") as server:
        server.tell(
            {
                "epoch": 1,
                "nodes": [{"id": "n" + STEERING, "address": server.address, "tokens": [1]}],
            }
        )
        for command in (["topology"], ["node", "n" + STEERING], ["owner", STEERING]):
            assert "n" + ESCAPED in on_terminal(server.cli, "cluster", *command)
            text = on_terminal(server.cli, "cluster", *command, "--json")
            assert json.dumps("n" + STEERING) in json.dumps(json.loads(text))


# ---- deployment and build ----


def test_the_image_keeps_its_data_in_the_volume_whatever_the_arguments(tmp_path):
    lines = re.findall(r"^ENV (.*)", Path(ROOT, "deploy", "Dockerfile").read_text(), re.MULTILINE)
    env = dict(word.split("=", 1) for line in lines for word in shlex.split(line))
    assert values("-ttl", "60", env=env)["disk"] == '"/data"'
    assert values("-config", write(tmp_path / "a", "ttl: 60\n"), env=env)["disk"] == '"/data"'
    assert values("-config", write(tmp_path / "b", "disk: /mnt\n"), env=env)["disk"] == '"/mnt"'


def test_the_unit_lets_a_node_list_its_addresses():
    """getifaddrs(3) opens a netlink socket."""
    unit = Path(ROOT, "deploy", "ocache.service.in").read_text()
    assert (
        "AF_NETLINK" in re.findall(r"^RestrictAddressFamilies=(.*)", unit, re.MULTILINE)[0].split()
    )


@pytest.mark.long
@pytest.mark.parametrize(
    ("offered", "wanted", "unwanted"),
    [
        (
            "clang-14 node-llhttp",
            {"node-llhttp", "clang-14", "clang-tidy-14"},
            {"libllhttp-dev", "clang"},
        ),
        ("libllhttp-dev", {"libllhttp-dev", "clang", "lld"}, {"node-llhttp", "clang-14"}),
    ],
    ids=["debian12", "debian13"],
)
def test_deps_installs_what_the_release_offers(tmp_path, offered, wanted, unwanted):
    """A new machine has no package lists. The installation fails here, to end the script."""
    for name, script in {
        "id": "echo 0",
        "dpkg-query": "exit 1",
        "apt-cache": f'[ -e {tmp_path}/lists ] && echo "$2:" && '
        f'printf "%s\\n" {offered} | grep -qxF "$2" && echo "  Candidate: 1.0"',
        "apt-get": f'cd {tmp_path}; [ "$1" = update ] && exec touch lists; echo "$@" >asked; false',
    }.items():
        write(tmp_path / name, f"#!/bin/sh\n{script}\n", 0o700)
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    subprocess.run(
        [Path(ROOT, "tools", "deps"), "test"],
        env=env,
        capture_output=True,
        timeout=120,
        check=False,
    )
    assert set((tmp_path / "asked").read_text().split()) & (wanted | unwanted) == wanted


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_build_is_configured_without_cmocka(tmp_path):
    hide = 'case "$*" in *cmocka*) exit 1 ;; esac; exec pkg-config "$@"'
    env = clean_env(
        PKG_CONFIG=write(tmp_path / "pkg", f"#!/bin/sh\n{hide}\n", 0o700), CMAKE="/bin/false"
    )
    r = subprocess.run(
        ["meson", "setup", tmp_path / "b", ROOT],
        env=env,
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )
    assert r.returncode == 0, r.stdout
    targets = json.loads((tmp_path / "b/meson-info/intro-targets.json").read_text())
    assert "ocache" in [t["name"] for t in targets]
    assert [t["name"] for t in targets if t["name"].startswith("test_")] == []
