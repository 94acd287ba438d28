"""Opens the network that 0.1.0rc1 saved. Its README describes the history and the answers."""

import json
import tarfile
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from testnet.ports import HOST, free_ports, reserve
from testnet.state import TestnetNode, load_testnet, save_testnet
from tests.network.harness import Testnet

FOLDER: Final = Path(__file__).parent / "0.1.0rc1"
CHAIN_EXPORT: Final = FOLDER / "chain.bin"
"""The output of `medlock chain export` at the saved height."""


def load_answers() -> dict[str, Any]:
    """Returns what 0.1.0rc1 answered."""
    return json.loads((FOLDER / "answers.json").read_bytes())


def unpack(path: Path, folder: Path = FOLDER) -> Testnet:
    """Unpacks the network in `folder` into the new directory `path`, with free ports."""
    path.mkdir(mode=0o700, parents=True)
    with tarfile.open(folder / "network.tar.xz") as archive:
        archive.extractall(path, filter="tar")
    saved = load_testnet(path)
    nodes = tuple(_with_free_ports(node) for node in saved.nodes)
    moved = replace(saved, nodes=nodes)
    reserve(path, moved.ports)
    save_testnet(moved)
    for old, new in zip(saved.nodes, nodes, strict=True):
        config = moved.directory(new.name).config_path
        text = config.read_text("utf-8")
        text = _with_addresses(text, old, new)
        text += _peers_table(new, nodes)
        config.write_text(text, "utf-8")
    return Testnet(path)


def _with_free_ports(node: TestnetNode) -> TestnetNode:
    api, p2p, mllp = (f"{HOST}:{port}" for port in free_ports(3))
    return replace(node, api=f"http://{api}", p2p=p2p, mllp=mllp if node.mllp else None)


def _with_addresses(config: str, old: TestnetNode, new: TestnetNode) -> str:
    """Returns the text of a node.toml with the addresses of `new` in place of those of `old`."""
    old_api = old.api.removeprefix("http://")
    new_api = new.api.removeprefix("http://")
    config = config.replace(f'"{old_api}"', f'"{new_api}"')
    config = config.replace(f'"{old.p2p}"', f'"{new.p2p}"')
    if old.mllp is not None:
        config = config.replace(f'"{old.mllp}"', f'"{new.mllp}"')
    return config


def _peers_table(node: TestnetNode, nodes: tuple[TestnetNode, ...]) -> str:
    """Returns the TOML that overrides the peers' old addresses, which are in the ledger."""
    lines = [f'{peer.org} = "{peer.p2p}"\n' for peer in nodes if peer != node]
    return "\n[p2p.peers]\n" + "".join(lines)
