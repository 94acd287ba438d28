"""The options that `medlock init` requires, and directories as earlier releases created them."""

import re
from pathlib import Path

from testnet.ports import free_ports

PATIENT_SYSTEM = "urn:oid:2.999.1"


def passphrase_path(directory: Path | str) -> Path:
    """Returns the file, next to `directory`, that `init_options` names for the passphrase."""
    return Path(f"{directory}.passphrase")


def init_options(directory: Path | str) -> tuple[str, ...]:
    """Returns the options with which `medlock init` creates `directory` without asking."""
    passphrase = ("--new-passphrase-file", str(passphrase_path(directory)))
    return ("--dir", str(directory), *passphrase, "--patient-system", PATIENT_SYSTEM)


def init_text(directory: Path | str) -> str:
    return " ".join(init_options(directory))


def listen_options() -> tuple[str, ...]:
    api, p2p = free_ports(2)
    return ("--api-listen", f"127.0.0.1:{api}", "--p2p-listen", f"127.0.0.1:{p2p}")


def store_passphrase(directory: Path) -> None:
    """Moves the passphrase of a directory from `init_options` into keys/, as 0.1.0rc1 did."""
    passphrase_path(directory).rename(directory / "keys" / "passphrase")
    settings = directory / "node.toml"
    settings.write_text(re.sub(r"\n\[keys\]\npassphrase_file = .*\n", "", settings.read_text()))
