"""Measures and plots what a server uses: memory, open files, disk space and CPU time."""

import json
import os
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

from testnet.bench.plots import chart

TITLES = {
    "memory": "Memory, without mapped files (MB)",
    "files": "Open files and sockets",
    "disk": "Disk space (MB)",
    "cost": "CPU time per operation (signature verifications)",
}


def usage(pid: int, directory: Path) -> dict[str, Any]:
    """Returns the totals of a process and its children, and the bytes on disk of each entry in
    `directory`. Memory that processes share is divided among them."""
    totals: dict[str, float] = defaultdict(float)
    for process in Path("/proc").glob("[0-9]*"):
        # Processes end and files are deleted while they are being counted.
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = (process / "stat").read_text().rpartition(")")[2].split()
            parent, ticks, threads = fields[1], fields[11:15], fields[17]
            if str(pid) in {process.name, parent}:
                totals["cpu_s"] += sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
                totals["threads"] += int(threads)
                totals["files"] += len(list((process / "fd").iterdir()))
                memory = (process / "smaps_rollup").read_text()
                for kind, size in re.findall(r"Pss_(Anon|Shmem|File): +(\d+)", memory):
                    totals["mapped_mb" if kind == "File" else "memory_mb"] += int(size) * 1024 / 1e6
    disk: Counter[str] = Counter()
    for folder, _, names in os.walk(directory):
        for path in (Path(folder, name) for name in names):
            with suppress(FileNotFoundError):
                disk[path.relative_to(directory).parts[0]] += path.stat().st_blocks * 512
    return {**totals, "disk_bytes": disk}


def points(samples: list[Any]) -> Iterator[tuple[str, str, float, float]]:
    """Yields the plot, server, minute and value of each point."""
    for before, sample in pairwise(samples):
        minute = round(sample["minute"], 1)
        done = sum(sample["operations"].values()) - sum(before["operations"].values())
        for name, server in sample["servers"].items():
            yield "memory", name, minute, server["memory_mb"]
            yield "files", name, minute, server["files"]
            yield "disk", name, minute, sum(server["disk_bytes"].values()) / 1e6
            if done:
                spent_us = (server["cpu_s"] - before["servers"][name]["cpu_s"]) * 1e6
                yield "cost", name, minute, spent_us / sample["verification_us"] / done


def write_plots(samples: Path) -> None:
    """Writes soak-NAME.svg next to a file that has one sample on each line."""
    plots: dict[str, dict[str, list[tuple[float, float]]]] = defaultdict(dict)
    lines = samples.read_text().splitlines()
    for plot, server, minute, value in points(list(map(json.loads, lines))):
        plots[plot].setdefault(server, []).append((minute, value))
    for plot, curves in plots.items():
        drawing = chart(curves, "Minutes", TITLES[plot])
        samples.with_name(f"soak-{plot}.svg").write_text(drawing, "utf-8")
