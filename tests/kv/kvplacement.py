"""For tests of the catalog's placement: its state, and lookups that no cache can answer."""

import json
import uuid

from kvharness import hashes, wait_for


def placement_of(manager):
    return json.loads(manager.get("/status")[1])["cluster"]["placement"]


def wait_settled(managers):
    """Until they all see each other and one placement, whose hosts are ready."""

    def is_settled():
        seen = [placement_of(manager) for manager in managers]
        states = {node["state"] for each in seen for node in each["current"]["nodes"]}
        one = len({each["generation"] for each in seen}) == 1 and seen[0]["next"] is None
        return one and states <= {"ready", "unused"}

    for manager in managers:
        manager.wait_metric("orbitkv_membership_members", len(managers))
    wait_for(is_settled, "the placement to settle")


def set_placement(manager, nodes, replicas=1):
    generation = placement_of(manager)["generation"]
    status, text = manager.post(f"/placement?nodes={nodes}&replicas={replicas}")
    assert status == 202, text
    manager.wait_metric("orbitkv_placement_generation", generation + 2)


class ColdLookups:
    """Saves chains on `owner`. `reader` looks each one up once, so the catalog must answer."""

    CHAINS, LENGTH = 400, 24
    SERVED = 'orbitkv_catalog_rpc_requests_total{method="LocateBlocks",status="ok"}'

    def __init__(self, owner, reader):
        self.reader, self.blocks = reader, self.CHAINS * self.LENGTH
        self.chains = [hashes(self.LENGTH, uuid.uuid4()) for _ in range(self.CHAINS)]
        saving = owner.connect().namespace("cold", 1)
        for keys in self.chains:
            assert saving.save(keys, bytes(len(keys))) == len(keys)
        owner.sync()
        self.namespace = reader.connect().namespace("cold", 1)

    def expect_hits(self, count):
        for _ in range(count):
            self.chains.append(self.chains.pop(0))
            assert self.namespace.lookup(self.chains[-1]) == self.LENGTH
