"""A real Prometheus on loopback that scrapes and evaluates its rules every second."""

import contextlib
import json
import shutil
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from pathlib import Path

import yaml

DEADLINE_S = 60
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Prometheus(contextlib.ExitStack):
    """It does not tell which port it took, so the caller reserves one."""

    def __init__(self, folder, port, scrape_configs, rule_files):
        super().__init__()
        self._folder, self._address = Path(folder), f"127.0.0.1:{port}"
        self._config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "scrape_configs": scrape_configs,
            "rule_files": [str(file) for file in rule_files],
        }

    def __enter__(self):
        program = shutil.which("prometheus") or Path(sys.executable).parent / "prometheus"
        config, log = self._folder / "prometheus.yml", self._folder / "prometheus.log"
        config.write_text(yaml.safe_dump(self._config))
        flags = [f"--config.file={config}", f"--storage.tsdb.path={self._folder}/tsdb"]
        with log.open("w") as out:
            command = [program, *flags, f"--web.listen-address={self._address}"]
            process = self.enter_context(subprocess.Popen(command, stdout=out, stderr=out))
        self.callback(process.kill)
        deadline_s = time.monotonic() + DEADLINE_S
        while not self._is_ready():
            if process.poll() is not None or time.monotonic() > deadline_s:
                self.close()
                raise AssertionError(f"Prometheus did not start: {log.read_text()}")
            time.sleep(0.05)
        return self

    def _get(self, path):
        with DIRECT.open(f"http://{self._address}{path}", timeout=DEADLINE_S) as reply:
            return reply.read()

    def _is_ready(self):
        try:
            return bool(self._get("/-/ready"))
        except OSError:
            return False

    def query(self, expr):
        answer = json.loads(self._get("/api/v1/query?" + urllib.parse.urlencode({"query": expr})))
        assert answer["status"] == "success", (expr, answer)
        return answer["data"]["result"]

    def rules(self):
        """All rules, or None until each has been evaluated."""
        groups = json.loads(self._get("/api/v1/rules"))["data"]["groups"]
        rules = [rule for group in groups for rule in group["rules"]]
        return None if any(rule["health"] == "unknown" for rule in rules) else rules
