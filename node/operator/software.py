"""Checks this software version for compatibility with the chain and with peers (ADR 0048)."""

import math
import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from importlib.metadata import version
from typing import Final

from chain.text import fingerprint
from ledger.schema.consortium import ActivationEntry
from ledger.switch import RETIRED_RELEASE, RETIRED_VERSION
from ledger.versions import RULE_SETS
from node.health.warnings import NodeWarning
from node.operator.errors import RulesRetired, UpgradeRequired
from p2p.mesh import PeerView
from p2p.versions import WIRE_VERSIONS, SoftwareVersion, common_version

VERSION: Final = version("medlock")


def installed_software() -> SoftwareVersion:
    """Returns the installed version, with the rules and wire versions that it supports."""
    return SoftwareVersion(VERSION, max(RULE_SETS), min(WIRE_VERSIONS), max(WIRE_VERSIONS))


def is_newer(release: str) -> bool:
    """Returns whether `release`, such as "0.2.0" or "0.2.0rc1", follows the installed version. A
    name of an unknown form counts as newer."""
    return _order(release) > _order(VERSION)


def _order(release: str) -> tuple[float, ...]:
    found = re.match(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})(?:rc(\d{1,9}))?", release)
    # A final release has no candidate number, and follows all of its candidates.
    return tuple(map(float, found.groups(math.inf))) if found else (math.inf,)


def check_software(
    software: SoftwareVersion, version: int, activation: ActivationEntry | None
) -> None:
    """Raises `UpgradeRequired` if `software` is too old for `version`, the rules version that the
    next block requires, or `RulesRetired` if it is too new. `activation` is the rules upgrade that
    the members last approved."""
    if version > software.rules_version:
        needs = f"this chain needs version {version} of the rules"
        if activation is not None:
            needs = _needs(activation)
        raise UpgradeRequired(f"{needs}; install that software version and start the node again")
    if version < min(RULE_SETS):
        raise RulesRetired(f"this software no longer executes version {version} of the rules")


def warnings_of(
    software: SoftwareVersion,
    genesis_hash: bytes,
    activation: ActivationEntry | None,
    peers: Sequence[PeerView],
) -> Iterator[NodeWarning]:
    """Yields a warning for each incompatible peer, and one if `software` does not support
    `activation`, the rules upgrade that the members last approved."""
    if activation is not None and activation.version > software.rules_version:
        yield NodeWarning(
            "software.too_old",
            f"{_needs(activation)}; this node runs {software.name} and will stop then",
            "stop the node, install that version and start the node again",
        )
    for peer in peers:
        if peer.genesis_hash is not None and peer.genesis_hash != genesis_hash:
            yield NodeWarning(
                "peer.other_genesis",
                (
                    f"{peer.member} has genesis {fingerprint(peer.genesis_hash)} but this node "
                    f"has {fingerprint(genesis_hash)}, so they cannot connect"
                ),
                (
                    "compare the fingerprint from medlock genesis show with the other members; "
                    "the node that differs needs the consortium's genesis.json and an empty data/"
                ),
            )
        elif peer.software is not None and peer.software.rules_version == RETIRED_VERSION:
            yield NodeWarning(
                "peer.other_version",
                (
                    f"{peer.member} runs Medlock {peer.software.name} and this node runs "
                    f"{software.name}; they have different rules, so they cannot connect"
                ),
                (
                    f"upgrade {peer.member}, with the same switch_after. If the members have not "
                    "switched yet, stop this node, remove switch_after and run Medlock "
                    f"{RETIRED_RELEASE} again; either way, no data is lost"
                ),
            )
        elif peer.software is not None and common_version(software, peer.software) is None:
            older = peer.member if peer.software.wire_max < software.wire_min else "this node"
            yield NodeWarning(
                "peer.other_version",
                (
                    f"{peer.member} runs Medlock {peer.software.name} and this node runs "
                    f"{software.name}; these versions are too far apart to connect"
                ),
                f"upgrade {older}; the upgrade keeps its data",
            )


def _needs(activation: ActivationEntry) -> str:
    if activation.height is None:
        start = datetime.fromtimestamp(activation.at_ms // 1_000, UTC).isoformat()
    else:
        start = f"height {activation.height}"
    return f"this chain needs Medlock {activation.release} or later from {start}"
