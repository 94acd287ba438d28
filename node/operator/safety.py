"""Finds what is unsafe about an installation that works.

`medlock status`, `medlock doctor` and `medlock config validate` all show these warnings. A running
node repeats the checks every second on its event loop, so they must be quick.
"""

import datetime as dt
import ipaddress
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from chain.genesis import Member
from ledger.authority import TREATING_ROLES
from ledger.schema.identity import OrganizationEntry
from node.health.warnings import NodeWarning
from node.operator.config import NodeConfig, split_address, variable
from node.operator.directory import Directory
from node.operator.keys import ADMINISTRATOR_WALLET, PASSPHRASE, SERVICE_WALLET

RENEW_BEFORE: Final = dt.timedelta(days=14)
_EXAMPLE: Final = re.compile(
    r"urn:example:|https?://([^/]+\.)?example(\.(com|net|org))?(:\d+)?(/|$)", re.IGNORECASE
)
"""Matches the names that are reserved for documentation (RFC 2606 and RFC 6963)."""


@dataclass(frozen=True, slots=True)
class Installation:
    """A node's directory and settings, with the consortium's `members` as far as it knows them.
    `certificate_expires_s` is the Unix time at which its API certificate expires, if it has one.
    `tls_key` is the file with that certificate's key, which a reload can change."""

    directory: Directory
    config: NodeConfig
    me: str
    members: Sequence[Member | OrganizationEntry]
    certificate_expires_s: float | None
    tls_key: Path | None
    now_s: float

    def member(self) -> Member | OrganizationEntry | None:
        return next((member for member in self.members if member.id == self.me), None)


def is_local_address(address: str) -> bool:
    """Returns whether only the same machine can reach `address`, which is HOST:PORT."""
    host, _ = split_address(address)
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def _passphrase(installation: Installation) -> Iterator[NodeWarning]:
    directory = installation.directory
    for path in (directory.keys_path / PASSPHRASE, installation.config.keys_passphrase_file):
        if path is not None and os.path.lexists(path) and directory.contains(path):
            name = os.path.relpath(path, directory.path)
            yield NodeWarning(
                "keys.passphrase_stored",
                f"the passphrase is stored with the keys, in DIR/{name}, so anyone with this disk "
                "can use them",
                "move that file to other storage, and set keys.passphrase_file or "
                "keys.passphrase_command in node.toml",
            )
            return


def _readable_secrets(installation: Installation) -> Iterator[NodeWarning]:
    """Checks the files with secrets whose mode does not keep the node from starting."""
    directory, url = installation.directory, installation.config.gateway_database
    files = {"api.tls_key": installation.tls_key}
    if url is not None and url.has_password() and variable("gateway_database") not in os.environ:
        files["the password in gateway.database"] = directory.config_path
    for secret, path in files.items():
        if path is not None and _is_readable_by_others(path, directory):
            yield NodeWarning(
                "keys.readable",
                f"other users can read {secret}, in {path}",
                f"make the node's user its owner, and run chmod 600 {path}",
            )


def _is_readable_by_others(path: Path, directory: Directory) -> bool:
    try:
        file, node_user = path.stat(), directory.path.stat().st_uid
    except OSError:
        return False  # It is being replaced, or else the next start or reload reports it.
    # The node needs a group's right to read a file that belongs to root.
    is_shared = file.st_uid == node_user and file.st_mode & stat.S_IRGRP
    return bool(is_shared or file.st_mode & stat.S_IROTH)


def _administrator(installation: Installation) -> Iterator[NodeWarning]:
    if os.path.lexists(installation.directory.keys_path / ADMINISTRATOR_WALLET):
        yield NodeWarning(
            "keys.administrator_wallet",
            "an administrator's wallet is on the server, so whoever controls the server can vote "
            "and enroll staff",
            "enroll a second administrator, run medlock wallet export administrator --dir DIR -o "
            f"FILE, move FILE off the server, and delete DIR/keys/{ADMINISTRATOR_WALLET}",
        )


def _patient_systems(installation: Installation) -> Iterator[NodeWarning]:
    config, member = installation.config, installation.member()
    has_wallet = os.path.lexists(installation.directory.keys_path / SERVICE_WALLET)
    if not (config.gateway_enabled and has_wallet):
        return
    fix = "list the systems of your own record numbers there, and restart the node"
    examples = list(filter(_EXAMPLE.match, config.gateway_patient_systems))
    treats_patients = member is not None and member.role in TREATING_ROLES
    if examples:
        cause = f"gateway.patient_systems still has the example {', '.join(examples)}"
        yield NodeWarning("gateway.patient_systems", cause, fix)
    elif treats_patients and not config.gateway_patient_systems:
        cause = "gateway.patient_systems is empty, so every Patient that is posted is a new person"
        yield NodeWarning("gateway.patient_systems", cause, fix)


def _certificate(installation: Installation) -> Iterator[NodeWarning]:
    if installation.certificate_expires_s is None:
        return
    now = dt.datetime.fromtimestamp(installation.now_s, dt.UTC)
    end = dt.datetime.fromtimestamp(installation.certificate_expires_s, dt.UTC)
    if now >= end - RENEW_BEFORE:
        verb = "expires" if now < end else "expired"
        yield NodeWarning(
            "api.certificate",
            f"the API's TLS certificate {verb} on {end:%Y-%m-%d at %H:%M} UTC",
            "renew the file in api.tls_certificate, and run medlock node reload --dir DIR",
        )


def _address(installation: Installation) -> Iterator[NodeWarning]:
    member = installation.member()
    if member is None or member.node is None or installation.config.replica_number:
        return
    addresses = member.node.addresses
    everyones: list[str] = []
    for other in installation.members:
        if other.node is not None:
            everyones += other.node.addresses
    if all(map(is_local_address, everyones)):
        return  # The whole consortium runs on this machine.
    if addresses and all(map(is_local_address, addresses)):
        yield NodeWarning(
            "node.address",
            f"peers on other machines cannot reach the announced address {', '.join(addresses)}",
            "run medlock node announce --dir DIR --address HOST:PORT",
        )
    elif addresses and is_local_address(listen := installation.config.p2p_listen):
        yield NodeWarning(
            "node.address",
            f"the node has announced {', '.join(addresses)}, but listens only on {listen}",
            "set p2p.listen to an address that peers can reach, such as 0.0.0.0 with the "
            "announced port, and restart the node",
        )


_CHECKS: Final[tuple[Callable[[Installation], Iterator[NodeWarning]], ...]] = (
    _passphrase,
    _readable_secrets,
    _administrator,
    _patient_systems,
    _certificate,
    _address,
)


def safety_warnings(installation: Installation) -> Iterator[NodeWarning]:
    """Yields what is unsafe about a production node."""
    for check in _CHECKS:
        yield from check(installation)
