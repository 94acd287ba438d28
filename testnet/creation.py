"""Creates a test network on disk: members, keys, genesis file, directories, demo wallets."""

import os
import shutil
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from client.crypto.sealing import Random
from client.files import write_atomically
from client.genesis_file import save_card, save_genesis
from client.wallets.wallet import save_wallet
from node.operator.config import load_file
from node.operator.directory import Directory
from node.operator.errors import UnknownNode
from node.operator.founding import make_genesis
from node.operator.keys import (
    RANDOM_PASSPHRASE,
    Organization,
    new_organization,
    new_passphrase,
    save_organization,
)
from node.operator.tomlfile import node_toml
from storage.votes import VoteStore
from testnet.plan import HOST, free_ports, plan_members, seeded
from testnet.state import PASSPHRASE, WALLETS, Testnet, TestnetNode, save_testnet

CHAIN_ID: Final = "medlock-testnet"
DIAL_CAP_S: Final = 1
PARAMETERS: Final = {"recovery_wait_ms": 60_000}
"""Nobody waits three days to try a recovery."""
PATIENT_SYSTEMS: Final = (
    "urn:example:hospital-a:mrn",
    "urn:example:hospital-b:mrn",
    "http://hospital.smarthealthit.org",
)
"""Who issues the record numbers of the samples, and of patients that Synthea generates."""
ADMINISTRATOR: Final = "-administrator"
"""Follows the organization's id in the name of its administrator's demo wallet."""


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings of a new network. `overrides` maps a node ("" for all) to settings of node.toml; for
    `launcher` see `Testnet`."""

    validators: int = 4
    seed: int | None = None
    latency_ms: int = 0
    overrides: Mapping[str, Mapping[str, object]] | None = None
    launcher: str = ""

    def given(self, name: str) -> dict[str, object]:
        """What is overridden at the node `name`."""
        overrides = self.overrides or {}
        return {**overrides.get("", {}), **overrides.get(name, {})}


def make_testnet(path: Path, settings: Settings) -> Testnet:
    """Creates a network in `path`. Replaces what an interrupted attempt left."""
    random = os.urandom if settings.seed is None else seeded(settings.seed)
    members = plan_members(settings.validators)
    _check_overrides(settings, [member.id for member in members if member.with_node])
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    organizations = [
        new_organization(member.id, member.name, member.role, random, with_node=member.with_node)
        for member in members
    ]
    ports = iter(free_ports(2 * settings.validators))
    nodes = tuple(
        _testnet_node(each, settings.given(each.id), (next(ports), next(ports)))
        for each in organizations
        if each.node is not None
    )
    p2p = {node.name: node.p2p for node in nodes}
    cards = [each.card((p2p.get(each.id, ""),)) for each in organizations]
    genesis = make_genesis(cards, CHAIN_ID, None, PARAMETERS, time.time_ns() // 1_000_000)
    testnet = Testnet(
        path,
        CHAIN_ID,
        genesis.hash.hex(),
        settings.seed,
        settings.latency_ms,
        tuple(each.id for each in organizations),
        nodes,
        settings.launcher,
    )
    save_genesis(testnet.genesis, genesis)
    for organization, card in zip(organizations, cards, strict=True):
        directory = _create_directory(testnet, organization, settings, random)
        save_card(directory.card_path, card)
    _save_wallets(testnet.wallets, organizations, random)
    save_testnet(testnet)
    return testnet


def _testnet_node(
    organization: Organization, given: Mapping[str, object], ports: tuple[int, int]
) -> TestnetNode:
    """The node where its configuration puts it, which is on loopback unless something is given."""
    api = given.get("api.listen", f"{HOST}:{ports[0]}")
    scheme = "https" if "api.tls_certificate" in given else "http"
    return TestnetNode(
        organization.id,
        organization.id,
        organization.role,
        f"{scheme}://{api}",
        str(given.get("p2p.listen", f"{HOST}:{ports[1]}")),
    )


def _check_overrides(settings: Settings, names: Collection[str]) -> None:
    for name in settings.overrides or {}:
        if name and name not in names:
            raise UnknownNode(f"no node is named {name!r}; there are {', '.join(names)}")


def _create_directory(
    testnet: Testnet, organization: Organization, settings: Settings, random: Random
) -> Directory:
    path = testnet.path / organization.id
    if path.exists():
        shutil.rmtree(path)
    directory = Directory(path)
    directory.create()
    save_organization(directory.keys_path, organization, None, random)
    if organization.node is None:
        write_atomically(directory.config_path, node_toml({}).encode())
    else:
        node = testnet.node(organization.id)
        write_atomically(directory.config_path, node_toml(_node_settings(node, settings)).encode())
        load_file(directory.config_path, {}, {})
        write_atomically(directory.genesis_path, testnet.genesis.read_bytes(), 0o644)
        VoteStore(directory.votes_path).create()
    return directory


def _node_settings(node: TestnetNode, settings: Settings) -> dict[str, object]:
    made: dict[str, object] = {
        "development": True,
        "api.listen": node.api.removeprefix("http://"),
        "p2p.listen": node.p2p,
        "p2p.dial_cap_s": DIAL_CAP_S,
        "p2p.latency_ms": settings.latency_ms,
        "gateway.patient_wallets": f"../{WALLETS}",
        "gateway.patient_systems": PATIENT_SYSTEMS,
        "log.target": "file",
        # A developer's disk is often nearly full, and these nodes can be made anew.
        "storage.reserve_bytes": 0,
        # The nodes share this machine: threads beyond its cores would only take turns.
        "workers": max(1, min(2, (os.cpu_count() or 1) // settings.validators)),
    }
    return made | settings.given(node.name)


def _save_wallets(path: Path, organizations: list[Organization], random: Random) -> None:
    if path.exists():
        shutil.rmtree(path)
    path.mkdir(mode=0o700)
    assert path.name == WALLETS
    passphrase = new_passphrase(random)
    write_atomically(path / PASSPHRASE, passphrase + b"\n")
    for each in organizations:
        wallets = {each.id: each.service, each.id + ADMINISTRATOR: each.administrator}
        for name, wallet in wallets.items():
            save_wallet(path / f"{name}.wallet", wallet, passphrase, random, RANDOM_PASSPHRASE)
