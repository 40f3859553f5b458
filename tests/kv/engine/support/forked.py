"""Runs the cases of traffic_driver.py, which imports vLLM once and forks an engine for each."""

import subprocess

import kinds
from engines import FORKING, Driven, private_network
from kvharness import ROOT

RELEASE = "d9f7bfe3"


class Forked:
    """Only the kinds that need Triton get it, because it makes vLLM many times slower."""

    def __init__(self, folder):
        self._folder, self._drivers = folder, {}
        self.log = ""  # of the latest call

    def __call__(self, method, kind, options, **arguments):
        with private_network():  # A driver stays in it, and starts its managers there.
            options = {**kinds.options_of(kind), **options}
            driver = self._driver(options.pop("environment", "vllm"))
        logged = len(driver.log())
        result = driver.call(method, options=options, **arguments)
        self.log = driver.log()[logged:]
        return result

    def _driver(self, name):
        if name not in self._drivers:
            env = {**FORKING, "CPU_ASYNC_SCHEDULING": "1", "VLLM_LOGGING_LEVEL": "WARNING"}
            log, settings = self._folder / name, {"triton": name != "vllm"}
            self._drivers[name] = Driven(log, name, "traffic_driver.py", settings, env)
        return self._drivers[name]

    def close(self, keep=None):
        for name in self._drivers.keys() - {keep}:
            self._drivers.pop(name).kill()


def passed(result):
    assert "failure" not in result, result["failure"]
    return result


def asking(*requests, **options):
    """An engine for the fixture `in_turn`. It gives the hit and the tokens of each request."""
    return {"calls": [("reply", request) for request in requests], **options}


def applying(function, **arguments):
    """An engine for the fixture `in_turn` that runs one case, named as "module:function"."""
    return {"calls": [("apply", {"function": function, **arguments})]}


def released(folder):
    """The options of an engine with the Python package of the last release.

    The driver must find nothing under the package's name, because it imports what its engines did.
    """
    command = ["git", "archive", "--prefix=last_release/", f"{RELEASE}:python/orbitkv"]
    archive = subprocess.check_output(command, cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return {"package": "last_release", "python_path": [str(folder)]}
