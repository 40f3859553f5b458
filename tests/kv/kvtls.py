"""Certificates for managers, and an etcd that speaks TLS."""

import asyncio
import contextlib
import importlib.util
import shutil
import ssl
import subprocess
import threading
from concurrent.futures import Future
from pathlib import Path

from kvharness import DEADLINE_S, ROOT, Etcd, etcd_binary, request

_spec = importlib.util.spec_from_file_location("certs", ROOT / "tests/e2e/certs.py")
certs = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(certs)


class Pki(certs.Certificates):
    def node(self, node_id, name=None, ca="ca", end=None):
        """Issues the pair `name` for a node id and for loopback. `end` is its time of expiry."""
        self.names(f"DNS:{node_id}", "IP:127.0.0.1")
        name = name or node_id
        return self.issue_expired(name, ca, end) if end else self.issue(name, ca)

    def pair(self, prefix, name):
        return [
            f"--{prefix}-cert={self.path(name + '.pem')}",
            f"--{prefix}-key={self.path(name + '.key')}",
        ]

    def peer_flags(self, name, ca="ca"):
        return [*self.pair("peer-tls", name), f"--peer-tls-ca={self.path(ca + '.pem')}"]

    def client(self, name=None):
        context = ssl.create_default_context(cafile=self.path("ca.pem"))
        context.check_hostname = False
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if name:
            context.load_cert_chain(self.path(f"{name}.pem"), self.path(f"{name}.key"))
        return context


class SecureEtcd(Etcd):
    """It has the users root and manager; the second may use only /orbitkv/."""

    def __init__(self, kv, pki, *flags):
        name, self.pki = "secure-etcd", pki.node("etcd").node("root")
        peer_urls = {name: f"http://127.0.0.1:{kv.reserve_port()}"}
        super().__init__(kv.directory, name, "127.0.0.1", kv.reserve_port(), peer_urls)
        plain, self.endpoint = self.endpoint, self.endpoint.replace("http", "https")
        self.command = [word.replace(plain, self.endpoint) for word in self.command]
        self.command += [
            f"--cert-file={pki.path('etcd.pem')}",
            f"--key-file={pki.path('etcd.key')}",
        ]
        self.command += flags
        self.env["ETCD_BCRYPT_COST"] = "4"  # etcd 3.3 would refuse it as a flag.
        kv.callback(shutil.rmtree, kv.directory / name, ignore_errors=True)
        kv.own(self).start()
        self.ctl("user", "add", "root:root-secret")
        self.ctl("user", "grant-role", "root", "root")
        self.ctl("user", "add", "manager:sécret 1")
        self.ctl("role", "add", "kv")
        self.ctl("role", "grant-permission", "kv", "--prefix", "readwrite", "/orbitkv/")
        self.ctl("user", "grant-role", "manager", "kv")
        self.ctl("auth", "enable")

    def wait_ready(self):
        tls = self.pki.client("root")
        self.wait_until(
            lambda: request(self.host, self.port, "GET", "/health", tls=tls)[0] == 200, "etcd"
        )
        return self

    def ctl(self, *words, stdin=""):
        path = self.pki.path
        command = [Path(shutil.which(etcd_binary())).with_name("etcdctl"), *words]
        command += [f"--endpoints={self.endpoint}", "--user=root:root-secret"]
        command += [f"--cacert={path('ca.pem')}", f"--cert={path('root.pem')}"]
        command += [f"--key={path('root.key')}", "--dial-timeout=60s", "--command-timeout=60s"]
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
            env={**self.env, "ETCDCTL_API": "3"},  # The default of etcd 3.3 is 2.
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


@contextlib.contextmanager
def tls_1_2_in_front_of(port, pki):
    """Yields the port of a proxy. Debian's etcd has no flag to turn TLS 1.3 off."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["h2"])
    context.load_cert_chain(pki.node("proxy").path("proxy.pem"), pki.path("proxy.key"))

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def serve(reader, writer):
        from_etcd, to_etcd = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, to_etcd), copy(from_etcd, writer))

    started, stopped = Future(), Future()

    async def listen():
        server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
        with contextlib.closing(server):
            started.set_result(server.sockets[0].getsockname()[1])
            await asyncio.wrap_future(stopped)

    thread = threading.Thread(target=asyncio.run, args=[listen()])
    thread.start()
    try:
        yield started.result(DEADLINE_S)
    finally:
        stopped.set_result(None)
        thread.join()
