"""Figures of running servers after each turnover, and the check that they stay level."""

import os
import re
from pathlib import Path
from statistics import median

TURNOVERS = 50
MIB = 1 << 20
YOUNG, OLD = slice(8, 20), slice(-12, None)
# How much more an old cache may have than a young one: a factor, and an amount for each server.
GROWTH = {"memory_mib": (1.1, 8), "files": (1.2, 16), "descriptors": (1.2, 16), "threads": (1, 0)}
HITS_LOST_MAX = 0.03


def status_of(server, field):
    return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1])


class Levels:
    def __init__(self, servers, directories):
        self.servers, self.directories, self.rows = servers, directories, []

    def sample(self, hit_ratio):
        self.rows.append(
            {
                "hits": hit_ratio,
                "memory_mib": sum(status_of(s, "RssAnon") for s in self.servers) / 1024,
                "files": sum(len(names) for d in self.directories for _, _, names in os.walk(d)),
                "descriptors": sum(len(os.listdir(f"/proc/{s.pid}/fd")) for s in self.servers),
                "threads": sum(status_of(s, "Threads") for s in self.servers),
            }
        )

    def check(self):
        assert len(self.rows) == TURNOVERS
        young, old = (
            {name: round(median(row[name] for row in self.rows[part]), 3) for name in self.rows[0]}
            for part in (YOUNG, OLD)
        )
        print(f"young: {young}\nold:   {old}")
        assert young["hits"] > 0.2
        assert old["hits"] >= young["hits"] - HITS_LOST_MAX
        for name, (factor, slack) in GROWTH.items():
            assert old[name] <= young[name] * factor + slack * len(self.servers), name
        for server in self.servers:
            assert "is stuck" not in server.log()
