"""Upgrades a test network that Medlock 0.1.0rc1 has run (docs/upgrades.md)."""

import shutil
from contextlib import ExitStack, closing

from chain.block import Header
from client.files import write_atomically
from ledger.switch import RETIRED_RELEASE, RETIRED_VERSION
from node.blocks.chain_file import ChainReader, export_chain
from node.maintenance.chain_import import ChainImport
from node.maintenance.switch import has_old_vote
from node.maintenance.versions import open_chain, retired_tip
from node.operator.directory import Directory
from node.operator.errors import SwitchRefused, VerificationFailed
from testnet.creation import local_time_zone
from testnet.network import stop_all
from testnet.state import Testnet


def needs_upgrade(testnet: Testnet) -> bool:
    """Returns whether a stopped node has a chain of the retired rules, and is not set to switch."""
    for node in testnet.nodes:
        directory = testnet.directory(node.name)
        if directory.genesis().parameters.rules_version != RETIRED_VERSION:
            return False
        if directory.running() is not None:
            continue
        tip = retired_tip(directory)
        if tip is not None and _switch_after(directory) != tip.hash.hex():
            return True
    return False


def upgrade(testnet: Testnet) -> Header:
    """Stops all nodes, sets them to switch after the highest block among them, and returns its
    header. Raises `SwitchRefused`, and changes no file, if one has voted for a later block."""
    stop_all(testnet)
    with ExitStack() as locks:
        tips: dict[str, Header] = {}
        for node in testnet.nodes:
            directory = testnet.directory(node.name)
            locks.enter_context(directory.lock(""))
            if (tip := retired_tip(directory)) is not None:
                tips[node.name] = tip
        leader = max(tips, key=lambda name: tips[name].height)
        last = tips[leader]
        for name in tips:
            _check_votes(testnet, name, last)
        for name in tips:
            _update_settings(testnet.directory(name), last)
        for name, tip in tips.items():
            if tip.height < last.height:
                _replace_chain(testnet.directory(leader), testnet.directory(name))
    return last


def _check_votes(testnet: Testnet, name: str, last: Header) -> None:
    if has_old_vote(testnet.directory(name), last.height):
        raise SwitchRefused(
            f"{name} has voted for a block after block {last.height}, which no node has committed",
            fix=(
                f"start the network with Medlock {RETIRED_RELEASE}, run medlock testnet wait and "
                "medlock testnet down, and upgrade again. To start over instead, run medlock "
                f"testnet down --purge --dir {testnet.path}"
            ),
        )


def _switch_after(directory: Directory) -> str | None:
    return directory.load_config({}, {}).config.switch_after


def _update_settings(directory: Directory, last: Header) -> None:
    path = directory.config_path
    lines = path.read_text("utf-8").splitlines(keepends=True)
    kept = [line for line in lines if line.partition("=")[0].strip() != "switch_after"]
    added = [f'switch_after = "{last.hash.hex()}"\n']
    config = directory.load_config({}, {}).config
    if config.hl7v2_senders and config.time_zone is None:
        added.append(f'time_zone = "{local_time_zone()}"\n')
    # They come first, because a key below a table's heading would belong to that table.
    text = "".join(added + kept)
    write_atomically(path, text.encode(), path.stat().st_mode & 0o777)


def _replace_chain(source: Directory, target: Directory) -> None:
    """Gives the chain of `source` to `target`, which was stopped at a lower height and could not
    execute the blocks that it lacks."""
    outdated = target.data_path.rename(target.path / "data.outdated")
    try:
        _import_chain(source, target)
    except BaseException:
        outdated.rename(target.data_path)
        raise
    shutil.rmtree(outdated)


def _import_chain(source: Directory, target: Directory) -> None:
    with (
        closing(open_chain(source)) as store,
        closing(export_chain(store, source.genesis())) as chunks,
        closing(ChainImport(target, target.load_config({}, {}).config)) as job,
    ):
        reader = ChainReader(chunks)
        job.add_blocks(reader, _ignore)
        job.add_state(reader, _ignore)
        if not job.finish(reader.head.rules_version, _ignore):
            raise VerificationFailed(f"the state of {source.path} does not match its blocks")


def _ignore(_progress: int) -> None:
    """A test network's chain is too short to need a progress bar."""
