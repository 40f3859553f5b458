"""The Helm charts, judged by Helm, by Kubernetes' schemas and by nodes that get their arguments."""

import base64
import http.client
import os
import re
import socket
import ssl
import subprocess
from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from certs import Certificates
from cluster import LONGEST_LEASE, free_ports
from harness import ROOT, Node, wait_for

DEPLOY = Path(ROOT, "deploy")
PLAIN = {"ocache": "kubernetes/ocache.yaml", "orbitkv": "kv/daemonset.yaml"}
OWN_ETCD = {"etcd": {"enabled": True}}
NAMED_ETCD = {"config": {"ORBITKV_ETCD_ENDPOINTS": "http://etcd:2379"}}
HTTPS = {f"ORBITKV_HTTP_TLS_{part}": f"/etc/orbitkv/{part}" for part in ("CERT", "KEY")}
POD = {
    "image": {"repository": "registry.example/cache", "tag": "1"},
    "imagePullSecrets": [{"name": "pull"}],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "affinity": {"podAntiAffinity": {}},
}
USUAL = {
    "runtimeClassName": "other",
    "priorityClassName": "system-node-critical",
    "serviceAccountName": "default",
    "podLabels": {"team": "a"},
    "podAnnotations": {"prometheus.io/scrape": "false"},
    "podSecurityContext": {"runAsUser": 1000770000, "runAsNonRoot": True},
    "securityContext": {"readOnlyRootFilesystem": False},
    "extraEnv": [{"name": "A", "value": "1"}],
    "extraEnvFrom": [{"secretRef": {"name": "more"}}],
    "extraVolumes": [{"name": "more", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
}
CHANGED = {
    "ocache": {
        **USUAL,
        "resp": {"enabled": True},
        "ports": {"grpc": 1001, "http": 1002, "gossip": 1003, "resp": 1004},
        "service": {"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv6"]},
    },
    "orbitkv": {
        **USUAL,
        "etcd": {"enabled": False},
        "ipv6": True,
        "ports": {"http": 1001, "peers": 1002},
        "config": {"ORBITKV_TRANSFER_PORT": "1003"},
        "hostPaths": {"ssd": "/mnt/nvme"},
        "hostRdmaDevices": True,
        "pauseForDriverUpgrades": True,
    },
}
EVERYTHING = {
    "ocache": {
        **POD,
        "replicas": 2,
        "replicationFactor": 2,
        "storage": {"size": "1Gi", "className": "fast"},
        "maxDiskUsage": "256MiB",
        "resp": {"enabled": True},
        "secrets": {"tokens": "a", "tls": "b", "gossip": "c"},
        "extraArgs": ["-ttl=24h"],
    },
    "orbitkv": {**POD, "ipv6": True, "config": HTTPS},
}


def helm(*args, values=None):
    """The object cache's chart needs no tokens, unless `values` say so."""
    if DEPLOY / "helm/ocache" in args:
        values = {"requireTokens": False, **(values or {})}
    command = [Path(ROOT, ".deps/bin/helm"), *args, "--values=-"]
    text = yaml.safe_dump(values or {})
    return subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=120, check=False
    )


def render(chart, values=None, release=None):
    done = helm("template", release or chart, DEPLOY / "helm" / chart, values=values)
    assert done.returncode == 0, done.stderr
    return by_name(done.stdout)


def by_name(text):
    return {f"{m['kind']}/{m['metadata']['name']}": m for m in yaml.safe_load_all(text) if m}


def template_of(manifests):
    (found,) = (m for m in manifests.values() if m["kind"] in ("DaemonSet", "StatefulSet"))
    return found["spec"]["template"]


def without(tree, names):
    if isinstance(tree, dict):
        return {name: without(value, names) for name, value in tree.items() if name not in names}
    return [without(item, names) for item in tree] if isinstance(tree, list) else tree


@pytest.mark.parametrize("chart", PLAIN)
def test_helm_and_kubernetes_accept_it(chart):
    done = helm("lint", "--strict", DEPLOY / "helm" / chart)
    assert done.returncode == 0, done.stdout
    for manifest in render(chart, EVERYTHING[chart], "other").values():
        assert manifest["metadata"]["name"].startswith("other")
        kubernetes_validate.validate(manifest, "1.33", strict=True)
    manifest["spec" if "spec" in manifest else "metadata"]["mistyped"] = 1
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(manifest, "1.33", strict=True)


@pytest.mark.parametrize("chart", PLAIN)
def test_the_usual_values_reach_the_pod(chart):
    manifests = render(chart, CHANGED[chart])
    for manifest in manifests.values():
        kubernetes_validate.validate(manifest, "1.33", strict=True)
    assert not re.search(r"\b(900[01]|7000|6379|9091|5005[56])\b", yaml.safe_dump(manifests))
    template = template_of(manifests)
    pod, (container,) = template["spec"], template["spec"]["containers"]
    for name in ("runtimeClassName", "priorityClassName", "serviceAccountName"):
        assert pod[name] == USUAL[name]
    for name, found in {
        "podLabels": template["metadata"]["labels"],
        "podAnnotations": template["metadata"]["annotations"],
        "podSecurityContext": pod["securityContext"],
        "securityContext": container["securityContext"],
    }.items():
        assert USUAL[name].items() <= found.items()
    assert container["securityContext"]["capabilities"]["drop"] == ["ALL"]
    assert USUAL["extraVolumes"][0] in pod["volumes"]
    for name in ("Env", "EnvFrom", "VolumeMounts"):
        assert USUAL[f"extra{name}"][0] in container[name[0].lower() + name[1:]]


def test_the_manager_gets_its_ports_devices_and_labels():
    pod = template_of(render("orbitkv", CHANGED["orbitkv"]))["spec"]
    (container,) = pod["containers"]
    env = {entry["name"]: entry.get("value") for entry in container["env"]}
    assert (env["ORBITKV_HTTP_ADDR"], env["ORBITKV_ADDR"]) == (":1001", "[$(HOST_IP)]:1002")
    assert [port["containerPort"] for port in container["ports"]] == [1001, 1002, 1003]
    assert pod["nodeSelector"] == {"orbitkv": "true", "nvidia.com/gpu.deploy.client": "true"}
    paths = {volume.get("hostPath", {}).get("path") for volume in pod["volumes"]}
    assert {"/dev/infiniband", "/mnt/nvme", "/run/orbitkv"} <= paths
    assert container["securityContext"]["privileged"]


@pytest.mark.parametrize(
    "values",
    [
        {"runAsUser": 1000770000},
        {"securityContext": {"runAsUser": 1000770000}},
        {"podSecurityContext": {"runAsUser": 1000770000}},
    ],
)
def test_the_managers_user_owns_its_folders(values):
    pod = template_of(render("orbitkv", values))["spec"]
    assert pod["containers"][0]["securityContext"]["runAsUser"] == 1000770000
    (init,) = pod["initContainers"]
    folders = [mount["mountPath"] for mount in init["volumeMounts"]]
    assert init["args"] == ["1000770000", "/run/orbitkv/manager.sock", *folders]
    assert folders == ["/run/orbitkv", "/var/cache/orbitkv"]


@pytest.mark.needs("users")
def test_the_init_container_takes_only_the_managers_files(tmp_path, monkeypatch):
    run, ssd = "run/orbitkv", "var/cache/orbitkv"
    paths = ",".join(f"/{ssd}/{name}" for name in ("a/", "new", "link", "link/deep"))
    values = {"runAsUser": 2000, "config": {"ORBITKV_SSD_CACHE_PATH": paths}}
    (init,) = template_of(render("orbitkv", values))["spec"]["initContainers"]
    ours = [f"{ssd}/orbitkv.state", f"{ssd}/orbitkv-01.blocks", f"{ssd}/a/orbitkv-01.index"]
    monkeypatch.chdir(tmp_path)
    for name in [*ours, f"{run}/x", f"{ssd}/x", f"{ssd}/b/orbitkv.state", "etc/deep/orbitkv.state"]:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).touch()
    for name in ("manager.sock", "other.sock"):
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind(f"{run}/{name}")
    Path(ssd, "link").symlink_to(tmp_path / "etc")
    Path(ssd, "orbitkv-02.blocks").symlink_to(tmp_path / "etc/deep/orbitkv.state")
    os.link(f"{ssd}/x", f"{ssd}/orbitkv-03.blocks")
    words = init["command"] + init.get("args", [])
    subprocess.run([re.sub("^/", f"{tmp_path.resolve()}/", w) for w in words], check=True)
    taken = {str(path) for path in Path().rglob("*") if path.lstat().st_uid == 2000}
    assert taken == {run, f"{run}/manager.sock", ssd, f"{ssd}/a", *ours}

    (init,) = template_of(render("orbitkv", values | {"runAsUser": 0}))["spec"]["initContainers"]
    words = init["command"] + init["args"]
    subprocess.run([re.sub("^/", f"{tmp_path.resolve()}/", w) for w in words], check=True)
    assert {path.lstat().st_uid for path in Path().rglob("*")} == {0}


PRIVILEGED = [{"privileged": True}, {"capabilities": {"add": ["CAP_SYS_ADMIN"]}}]


@pytest.mark.parametrize("chart", PLAIN)
@pytest.mark.parametrize("context", PRIVILEGED)
def test_a_privileged_container_may_escalate(chart, context):
    (container,) = template_of(render(chart, {"securityContext": context}))["spec"]["containers"]
    assert "allowPrivilegeEscalation" not in container["securityContext"]


def test_the_managers_use_the_charts_etcd():
    manifests = render("orbitkv", POD, "kv")
    assert manifests == render("orbitkv", POD | OWN_ETCD | NAMED_ETCD, "kv")  # reused values
    service, etcd = manifests["Service/kv-etcd"], manifests["Deployment/kv-etcd"]
    for manifest in service, etcd:
        kubernetes_validate.validate(manifest, "1.33", strict=True)
    endpoint = manifests["ConfigMap/kv"]["data"]["ORBITKV_ETCD_ENDPOINTS"]
    assert re.fullmatch(r"https://kv-etcd\.[\w-]+\.svc:2379", endpoint)
    managers = template_of(manifests)["metadata"]
    assert not service["spec"]["selector"].items() <= managers["labels"].items()
    assert etcd["spec"]["template"]["spec"]["imagePullSecrets"] == POD["imagePullSecrets"]
    tolerations = etcd["spec"]["template"]["spec"]["tolerations"]
    limits = [(each["effect"], each.get("tolerationSeconds")) for each in tolerations]
    assert limits == [("NoExecute", 30), ("NoExecute", 30), ("NoSchedule", None)]
    # Turning it on restarts the managers.
    assert managers != template_of(render("orbitkv", POD | NAMED_ETCD, "kv"))["metadata"]


@pytest.mark.parametrize(
    ("values", "in_cluster"),
    [
        (NAMED_ETCD, True),
        ({"extraEnv": [{"name": "ORBITKV_ETCD_ENDPOINTS", "value": "http://a:1"}]}, True),
        ({"etcd": {"enabled": False}, "extraEnvFrom": USUAL["extraEnvFrom"]}, True),
        ({"etcd": {"enabled": False}}, False),
        ({"etcd": {"enabled": False}, "config": {"ORBITKV_ETCD_ENDPOINTS": None}}, False),
    ],
)
def test_a_release_can_name_another_etcd_or_none(values, in_cluster):
    manifests = render("orbitkv", values)
    assert manifests.keys() == {"ConfigMap/orbitkv", "DaemonSet/orbitkv"}
    assert "ORBITKV_ETCD_CERT" not in manifests["ConfigMap/orbitkv"]["data"]
    (container,) = template_of(manifests)["spec"]["containers"]
    assert ("ORBITKV_NODE_ID" in str(container["env"])) == in_cluster


def test_without_an_ssd_its_other_defaults_go_too():
    manifests = render("orbitkv", {"config": {"ORBITKV_SSD_CACHE_PATH": None}})
    assert "SSD" not in str(manifests["ConfigMap/orbitkv"])


def pool(size, **resources):
    given = {kind: {"memory": memory} for kind, memory in resources.items()}
    return {"config": {"ORBITKV_POOL_SIZE": size}, "resources": given}


@pytest.mark.parametrize(
    ("values", "wanted", "limit"),
    [
        (pool("8gb"), "10Gi", "18Gi"),
        (pool("530gb"), "532Gi", "550Gi"),
        (pool("512gb", requests="32Gi", limits="522Gi"), "514Gi", "522Gi"),
        (pool("8gb", requests="9Gi"), "9Gi", "18Gi"),
        (pool("75%", limits="100Gi"), "77Gi", "100Gi"),
        ({"config": {"ORBITKV_USE_HUGEPAGES": "true"}}, "2Gi", "10Gi"),
    ],
)
def test_the_managers_memory_follows_its_pool(values, wanted, limit):
    resources = template_of(render("orbitkv", values))["spec"]["containers"][0]["resources"]
    assert (resources["requests"]["memory"], resources["limits"]["memory"]) == (wanted, limit)


@pytest.mark.parametrize("off", ["hostNetwork", "hostIPC", "hostPID"])
def test_a_host_namespace_can_be_turned_off(off):
    pod = template_of(render("orbitkv", {off: False}))["spec"]
    assert [name for name in ("hostNetwork", "hostIPC", "hostPID") if not pod[name]] == [off]
    env = {variable["name"]: variable for variable in pod["containers"][0]["env"]}
    address = env[re.fullmatch(r"\$\((\w+)\):50055", env["ORBITKV_ADDR"]["value"])[1]]
    field = address["valueFrom"]["fieldRef"]["fieldPath"]
    assert field == ("status.podIP" if off == "hostNetwork" else "status.hostIP")


def test_reused_values_may_lack_the_newer_ones():
    lacking = dict.fromkeys(("etcd", "hostNetwork", "hostIPC", "hostPID"))
    assert render("orbitkv", lacking) == render("orbitkv")
    only_enabled = {"enabled": True, "image": None, "nodeSelector": None, "resources": None}
    assert render("orbitkv", {"etcd": only_enabled}) == render("orbitkv", OWN_ETCD)


def test_without_a_cluster_no_runtime_class_is_chosen():
    """Argo CD renders so, also for an upgrade."""
    options = ("--api-versions=nvidia.com/v1/ClusterPolicy", "--set=runtimeClassName=auto")
    done = helm("template", DEPLOY / "helm/orbitkv", *options)
    assert "runtimeClassName" not in template_of(by_name(done.stdout))["spec"]


def test_the_memory_limit_has_room_for_the_engines_of_a_large_host():
    manifests = render("orbitkv")
    pool_gib = int(manifests["ConfigMap/orbitkv"]["data"]["ORBITKV_POOL_SIZE"].removesuffix("gb"))
    limit = template_of(manifests)["spec"]["containers"][0]["resources"]["limits"]["memory"]
    spare_gib = int(limit.removesuffix("Gi")) - pool_gib
    # Page tables for 960 GiB, an allowance of 0.5 GiB for each of 8 contexts, and the catalog.
    assert spare_gib > 960 / 512 + 8 * 0.5 + spare_gib / 8


@pytest.mark.parametrize("chart", PLAIN)
def test_the_defaults_are_the_plain_manifests(chart):
    helm_only = ("app.kubernetes.io/instance", "checksum/config", "image", "imagePullPolicy")
    plain = by_name((DEPLOY / PLAIN[chart]).read_text())
    values = NAMED_ETCD if chart == "orbitkv" else {"secrets": {"tokens": "ocache-tokens"}}
    assert without(render(chart, values), helm_only) == without(plain, helm_only)
    about = yaml.safe_load((DEPLOY / "helm" / chart / "Chart.yaml").read_text())
    version = re.search(r"^  version: '(.+)'", Path(ROOT, "meson.build").read_text(), re.M)[1]
    assert about["version"] == about["appVersion"] == version


def test_the_object_cache_needs_tokens_by_default():
    command = [Path(ROOT, ".deps/bin/helm"), "template", DEPLOY / "helm/ocache"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode != 0 and "--reuse-values --set requireTokens=false" in done.stderr
    assert "-auth-token-file=" in subprocess.check_output(
        [*command, "--set=secrets.tokens=mine"], text=True, timeout=120
    )


@pytest.mark.parametrize(
    ("chart", "values", "says"),
    [
        ("ocache", {"replicaCount": 2}, "replicaCount"),
        ("ocache", {"replicationFactor": 6}, "replicationFactor"),
        ("ocache", {"storage": {"size": "20GiB"}}, "size"),
        ("orbitkv", {"config": {"POOL_SIZE": "1gb"}}, "POOL_SIZE"),
        ("orbitkv", {"ports": {"http": 50055}}, "must differ"),
        ("orbitkv", {"ports": {"peers": 50056}}, "must differ"),
        ("ocache", {"ports": {"http": 9000}}, "must differ"),
        ("ocache", {"ports": {"gossip": 6379}, "resp": {"enabled": True}}, "must differ"),
        ("orbitkv", pool("40gb", limits="40Gi"), "(40gb) must be below"),
        ("orbitkv", pool("0.5 TiB", limits="40Gi"), "limits.memory (40Gi)"),
        ("orbitkv", {"config": {"ORBITKV_POOL_SICE": "1gb"}}, "POOL_SICE is no option"),
        ("orbitkv", {"config": {"ORBITKV_TRANSPORT": "udp"}}, "TRANSPORT (udp) must be one of"),
        ("orbitkv", pool("lots"), "ORBITKV_POOL_SIZE (lots)"),
        ("orbitkv", pool("50%"), "a share of resources.limits.memory"),
        ("orbitkv", {"config": {"ORBITKV_SSD_CACHE_CAPACITY": "100"}}, "CAPACITY (100)"),
        ("orbitkv", {"config": {"ORBITKV_SSD_CACHE_PATH": "/mnt/nvme"}}, "hostPaths.ssd"),
        ("orbitkv", {"config": {"ORBITKV_HTTP_TLS_CERT": "/a"}}, "config.ORBITKV_HTTP_TLS_KEY"),
        ("orbitkv", {"config": {"ORBITKV_CATALOG_PLACEMENT": "fixed"}}, "ORBITKV_CATALOG_NODES"),
        ("orbitkv", {"extraEnvFrom": USUAL["extraEnvFrom"]}, "set etcd.enabled"),
        ("orbitkv", {"resources": {"limits": {"memory": "32G"}}}, "must be below"),
        ("orbitkv", {"resources": {"limits": {"memory": 30 << 30}}}, "must be below"),
        (
            "orbitkv",
            pool("1gb", limits="9Gi")
            | {"extraEnv": [{"name": "ORBITKV_POOL_SIZE", "value": "1t"}]},
            "must be below",
        ),
        ("orbitkv", {**OWN_ETCD, "config": {"ORBITKV_ETCD_ENDPOINTS": "http://a:1"}}, "not both"),
        ("orbitkv", {**OWN_ETCD, "extraEnv": [{"name": "ORBITKV_ETCD_ENDPOINTS"}]}, "not both"),
        ("orbitkv", {"hostPaths": {"ssd": "/"}}, "hostPaths.ssd"),
        ("orbitkv", {"hostPaths": {"socket": "//run/.."}}, "hostPaths.socket"),
    ],
)
def test_wrong_values_are_refused(chart, values, says):
    done = helm("template", chart, DEPLOY / "helm" / chart, values=values)
    assert done.returncode != 0 and says in done.stderr


@pytest.mark.parametrize(
    ("chart", "values"),
    [
        ("ocache", {"ports": {"http": 6379}}),
        ("orbitkv", {"resources": {"limits": {"memory": "33G"}}}),
        ("orbitkv", {"resources": {"limits": None}, "config": {"ORBITKV_POOL_SIZE": "1tb"}}),
        ("orbitkv", {"resources": None, "config": {"ORBITKV_POOL_SIZE": None}}),
        ("orbitkv", {"config": {"ORBITKV_POOL_SIZE": "1tb", "ORBITKV_USE_HUGEPAGES": "true"}}),
    ],
)
def test_unusual_values_that_work_are_accepted(chart, values):
    assert render(chart, values)


@pytest.mark.parametrize(("chart", "limit"), [("ocache", "1Gi"), ("orbitkv", "31Gi")])
def test_a_lower_memory_limit_lowers_the_request(chart, limit):
    objects = render(chart, {"resources": {"limits": {"memory": limit}}}).values()
    [pod] = (o["spec"]["template"]["spec"] for o in objects if o["kind"].endswith("Set"))
    assert pod["containers"][0]["resources"]["requests"]["memory"] == limit


@pytest.mark.parametrize(("limit", "wanted"), [(4, 4), ("2500m", "2500m"), ("16", "10")])
def test_the_cpu_request_stays_within_the_limit(limit, wanted):
    objects = render("orbitkv", {"resources": {"limits": {"cpu": limit}}}).values()
    [pod] = (o["spec"]["template"]["spec"] for o in objects if o["kind"].endswith("Set"))
    assert pod["containers"][0]["resources"]["requests"]["cpu"] == wanted


def test_probes_pass_any_list_of_allowed_hosts():
    files = [path for path in DEPLOY.rglob("*") if path.is_file()]
    probe = re.compile(rb"://([\w.]+):[^/\n]+/(?:health|ready)")
    assert {host for path in files for host in probe.findall(path.read_bytes())} == {b"127.0.0.1"}


@pytest.mark.parametrize(
    ("tokens", "endpoint", "warns"),
    [("a", {}, True), ("", {}, False), ("a", {"authorization": {"credentials": {}}}, False)],
)
def test_a_monitor_without_a_token_gets_a_warning(tokens, endpoint, warns):
    values = {"secrets": {"tokens": tokens}, "podMonitor": {"enabled": True, "endpoint": endpoint}}
    done = helm("install", "cache", DEPLOY / "helm/ocache", "--dry-run=client", values=values)
    assert done.returncode == 0, done.stderr
    assert ("Prometheus has no token" in done.stdout) == warns


@pytest.mark.parametrize(("size", "warns"), [("20Gi", False), ("19G", True), ("10Gi", True)])
def test_a_volume_below_the_disk_limit_gets_a_warning(size, warns):
    values = {"storage": {"size": size}}
    done = helm("install", "cache", DEPLOY / "helm/ocache", "--dry-run=client", values=values)
    assert done.returncode == 0, done.stderr
    assert (f"(18GiB) is not below storage.size ({size})" in done.stdout) == warns


def mount_secrets(folder, pod):
    """Writes the Secrets below `folder` as the kubelet would. Returns the CA's file."""
    pki = Certificates(folder).issue("node")
    secrets = {
        "a": {"tokens": b"secret\n"},
        "b": {
            "tls.crt": pki.read("node.pem"),
            "tls.key": pki.read("node.key"),
            "ca.crt": pki.read("ca.pem"),
        },
        "c": {"keys": base64.b64encode(os.urandom(32))},
    }
    mounts = {m["name"]: m["mountPath"] for m in pod["containers"][0]["volumeMounts"]}
    for volume in pod["volumes"]:
        for name, content in secrets[volume["secret"]["secretName"]].items():
            file = Path(f"{folder}{mounts[volume['name']]}", name)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            file.chmod(volume["secret"]["defaultMode"])
    return pki.path("ca.pem")


@pytest.mark.cluster
def test_nodes_with_all_secrets_form_a_cluster(tmp_path):
    pod = render("ocache", EVERYTHING["ocache"])["StatefulSet/ocache"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    tls = ssl.create_default_context(cafile=mount_secrets(tmp_path, pod))
    env = {e["name"]: e["value"] for e in container["env"] if "value" in e}
    env["SSL_CERT_FILE"] = f"{tmp_path}{env['SSL_CERT_FILE']}"
    gossip = [f"127.0.0.1:{port}" for port in free_ports(2)]

    def node(i):
        text = " ".join(container["args"]).replace("/etc/", f"{tmp_path}/etc/")
        text = text.replace("$(POD_NAME)", f"n{i}").replace("$(POD_ZONE)", "")
        text = re.sub(r"-(disk|listen-\w+|advertise-addr)=\S+", "", text)
        text = text.replace("=:7000", f"={gossip[i]}")
        text = text.replace("ocache-nodes:7000", ",".join(gossip)).replace("$(POD_NAMESPACE)", "ns")
        return Node(tmp_path / f"n{i}", *text.split(), *LONGEST_LEASE, env=os.environ | env)

    def ask(n, verb, path, body=None, token="secret"):
        connection = http.client.HTTPSConnection(n.host, n.http_port, timeout=60, context=tls)
        try:
            connection.request(verb, path, body, {"Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    nodes = [node(0), node(1)]
    try:
        for n in nodes:
            n.start(wait_ready=False)
        for n in nodes:
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                get = container[probe]["httpGet"]
                assert get["scheme"] == "HTTPS"
                wait_for(lambda n=n, p=get["path"]: ask(n, "GET", p, token="")[0] == 200, 90, probe)
            two = b'ocache_cluster_nodes{status="active"} 2'
            wait_for(lambda n=n, two=two: two in ask(n, "GET", "/metrics")[1], 90, "a ring of two")
        assert ask(nodes[0], "PUT", "/v1/objects/key", b"value", token="wrong")[0] == 401

        def replicated():
            ask(nodes[0], "PUT", "/v1/objects/key", b"value")
            return ask(nodes[1], "GET", "/v1/objects/key") == (200, b"value")

        wait_for(replicated, 90, "a value to reach the other node")
    finally:
        for n in nodes:
            n.close()


def test_the_guides_engine_runs_as_the_managers_user_who_is_not_root():
    page = Path(ROOT, "docs/guide/kv-cache.md").read_text()
    values = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", page, re.S)[0])
    pod = yaml.safe_load(Path(ROOT, "deploy/kv/engine.yaml").read_text())
    (engine,) = pod["spec"]["containers"]
    managers = template_of(render("orbitkv", values))["spec"]
    uid = engine["securityContext"]["runAsUser"]
    assert uid == managers["containers"][0]["securityContext"]["runAsUser"] != 0
    assert managers["initContainers"][0]["args"][0] == str(uid)
    env = {each["name"]: each["value"] for each in engine["env"]}
    assert env["HOME"] in [mount["mountPath"] for mount in engine["volumeMounts"]]


DRAIN = "ORBITKV_DRAIN_TIMEOUT_SECS"
SHARED = "ORBITKV_SHARED_CACHE"


@pytest.mark.parametrize(
    ("values", "seconds"),
    [
        ({}, 60),
        ({"config": {DRAIN: "0"}}, 40),
        ({"config": {DRAIN: "300"}}, 340),
        ({"config": {DRAIN: "1h2m30s"}}, 3790),
        ({"config": {DRAIN: "1.5 minutes"}}, 130),
        ({"config": {SHARED: "a:1", f"{SHARED}_FLUSH_MS": "60500"}}, 116),
        ({"config": {DRAIN: "300"}, "extraEnv": [{"name": DRAIN, "value": "100"}]}, 140),
        ({"config": {DRAIN: "300"}, "terminationGracePeriodSeconds": 45}, 45),
        ({"terminationGracePeriodSeconds": 0}, 0),
    ],
)
def test_a_managers_grace_period_follows_its_drain_timeout_unless_it_is_set(values, seconds):
    assert (
        template_of(render("orbitkv", values))["spec"]["terminationGracePeriodSeconds"] == seconds
    )
