"""Hashes the settings that the operator must keep the same on all replicas."""

from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from node.operator.config import SETTINGS, NodeConfig
from node.operator.directory import Directory

_COMMON: Final = (
    *("api.cors_origins", "api.public_url", "api.web_app_url"),
    *("gateway.", "hl7v2.senders", "oidc.", "time_zone"),
)
"""The starts of the names of the settings that decide how a request is answered."""
_OWN: Final = ("gateway.database", "gateway.patient_wallets")


def hash_settings(directory: Directory, config: NodeConfig) -> str:
    """Returns a hash of the common settings in `config`, and of the files that they name."""
    values: dict[str, object] = {}
    for name, setting in SETTINGS.items():
        if setting.toml.startswith(_COMMON) and setting.toml not in _OWN:
            value = getattr(config, name)
            values[name] = _hash_files([value]) if isinstance(value, Path) else value
    senders = sorted(config.hl7v2_senders.items())
    certificates = [sender.certificate for _, sender in senders if sender.certificate]
    values["certificates"] = _hash_files(directory.path / name for name in certificates)
    return sha256(msgspec.json.encode(values, order="deterministic")).hexdigest()


def hash_live_files(directory: Directory) -> dict[str, str]:
    """Returns a hash for each of the files that a running node reloads, by name. Blocking."""
    return {
        directory.staff_path.name: _hash_files([directory.staff_path]),
        directory.apps_path.name: _hash_files([directory.apps_path]),
        f"{directory.clients_path.name}/": _hash_files(sorted(directory.clients_path.glob("*"))),
    }


def _hash_files(paths: Iterable[Path]) -> str:
    total = sha256()
    for path in paths:
        try:
            content = path.read_bytes()
        except OSError:  # The node treats such a file as empty too, and reports it elsewhere.
            content = b""
        total.update(sha256(content).digest())
    return total.hexdigest()
