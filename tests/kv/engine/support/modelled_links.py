"""The modelled host of modelled_host.py with a slow peer or disk, for bench/kv/slow_hits."""

import kvhosts
import kvssd
from modelled_gpu import BLOCK_TOKENS, SCALE
from modelled_host import Host

DATA_PORT, POOL = 50056, "--pool-size=160mb"
STEP_S, DECODING_STEP_S, PCIE_BYTES_PER_S = 0.01, 0.03, 50e9


class LinkedHost(Host):
    """The `setup` is "peer", "disk" or "decoding". Without `gbit` it has no connector."""

    def __init__(self, kv, setup, gbit, options):
        self.setup, self.gbit = setup, gbit
        super().__init__(kv, "peer" if gbit else "none", STEP_S, PCIE_BYTES_PER_S, options)
        if gbit:
            geometry = self.scheduler.connector._scheduler._managers.geometry
            self._blocks = {
                manager: manager.connect().namespace(geometry.identity, geometry.slot_bytes)
                for manager in (self._peer, self._manager)
            }
        self._decoding = 32 if setup == "decoding" else 0
        if self._decoding:
            self.serve([self.arrival(self.tokens(8), 100000) for _ in range(self._decoding)])
            self.runner.step_s = DECODING_STEP_S

    def _start_hosts(self, kv, env):
        if self.setup == "disk":
            faults = kvssd.Faults(kvssd.build_fault_library(kv.directory), kv.directory / "faults")
            env = {**env, **faults.env, "SSD_READ_BYTES_PER_S": str(self.gbit * 125e6 / SCALE)}
            flags = ["--ssd-backend=threads", *kvssd.ssd(kv.directory / "ssd", capacity="1gb")]
            self._peer = self._manager = kv.manager(POOL, *flags, env=env)
            return
        hub, places = kvhosts.bridged_hosts(kv, 2)
        kv.enter_context(hub.entered())
        etcd, managers = kv.etcd("10.0.0.254"), []
        flags = [POOL, "--transport=tcp", f"--transfer-port={DATA_PORT}", "--http-remote-admin"]
        flags += ["--membership-ttl-secs=600", "--drain-timeout-secs=0"]
        for node, place, own_env in zip(("peer", "own"), places, ({}, env), strict=True):
            place.run("ip route replace 10.0.0.0/24 dev wire congctl cubic")
            with place.entered():
                manager = kv.member(etcd, node, ["peer"], *flags, host=place.address, env=own_env)
            managers.append(manager)
        for manager in managers:
            manager.wait_metric("orbitkv_membership_members", 2)
        (self._peer, self._manager), self._sender = managers, places[0]
        # Keys and grants have their real size, so only the blocks are limited.
        self._sender.run("ip link set wire gso_max_segs 4")
        self._sender.run("tc qdisc add dev wire root handle 1: htb")
        self.set_link(self.gbit)
        blocks = f"u32 match ip sport {DATA_PORT} 0xffff"
        self._sender.run(f"tc filter add dev wire parent 1: protocol ip {blocks} flowid 1:1")

    def set_link(self, gbit):
        bits_per_s = int(gbit * 1e9 / SCALE)
        burst = max(bits_per_s // 8 // 500, 6500)  # 2 ms, or the largest packet
        shape = f"rate {bits_per_s}bit burst {burst} cburst {burst} quantum 60000"
        self._sender.run(f"tc class replace dev wire parent 1: classid 1:1 htb {shape}")

    def play(self, requests, reply_tokens=1, in_pool=False):
        """Each has its arrival time, its prefix's length and whether that is cached."""
        arrivals = [
            self.arrival(self.tokens(length + 100), reply_tokens, at_s)
            for at_s, length, _ in requests
        ]
        if self.gbit:
            self._store(zip(arrivals, requests, strict=True), in_pool)
        self.serve(arrivals)
        while len(self.scheduler.requests) > self._decoding:
            self._step()
        while not self._decoding and (self.scheduler.has_requests() or self._core.batch_queue):
            self._step()
        return arrivals

    def _store(self, requests, in_pool):
        for manager in self._blocks:
            assert manager.post("/cache/memory/cleanup")[0] == 200
        holder = self._manager if in_pool else self._peer
        blocks = self._blocks[holder]
        for arrival, (_, length, is_hit) in requests:
            keys = arrival.request.block_hashes[: length // BLOCK_TOKENS if is_hit else 0]
            assert blocks.save(keys, bytes(len(keys) * blocks.block_bytes)) == len(keys)
        if self.setup != "disk":
            holder.sync()
        elif not in_pool:
            kvssd.empty_pool(holder)
