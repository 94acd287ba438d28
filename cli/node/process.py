"""`medlock run`, `medlock stop` and `medlock node reload`: control a node's process."""

import asyncio
import gc
import logging
import os
import signal
import sys
from pathlib import Path
from typing import Final

import click

from cli.arguments import node_directory
from cli.connection import base_url
from cli.error_mapping import explain
from cli.output import discard_buffer, json_option, print_document
from client.wallets.passphrase import forbid_core_dumps
from node.operator import logs, signals
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import ERRORS, NodeNotRunning, ResponseTimeout
from testnet.processes import stop as stop_process
from testnet.processes import wait_until
lazy from node.process.reload import read_outcome

_LOG: Final = logging.getLogger("medlock.run")
RELOAD_S: Final = 10.0
"""How long to wait for a node to report the result of a reload."""


@click.command()
@node_directory
@click.option("--api-listen", help="Address of the HTTP API, as HOST:PORT.")
@click.option("--p2p-listen", help="Address for peers, as HOST:PORT.")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    help="The lowest level that is logged.",
)
@click.option("--log-format", type=click.Choice(["json", "text"]), help="The format of log lines.")
@click.option(
    "--log-target",
    type=click.Choice(["stderr", "file"]),
    help="Log to stderr or to a file in the node's directory.",
)
@json_option
def run(path: Path, **flags: str | None) -> None:
    """The node runs until it gets SIGTERM or you press Ctrl-C. SIGHUP reloads its configuration."""
    signals.ignore_reload()
    directory = Directory(path)

    def load() -> NodeConfig:
        return directory.load_config(flags, os.environ).config

    config = load()
    with directory.lock(base_url(config)):
        logs.configure(config, directory.log_path)
        forbid_core_dumps()
        # These import nearly every package. Modules live as long as the process, so searching
        # them for garbage would only delay the start.
        gc.disable()
        from gateway.plugin import open_plugin  # noqa: PLC0415 - before gc.freeze()
        from node.daemon import run_node  # noqa: PLC0415 - before gc.freeze()

        gc.freeze()
        gc.enable()
        try:
            with asyncio.Runner(loop_factory=_loop_factory()) as runner:
                runner.run(run_node(directory, config, load, open_plugin))
        except Exception as error:
            explained = explain(error)
            # A traceback helps only if the error is not one that the operator is expected to fix.
            _LOG.error(
                "the node is stopping: %s",
                explained.cause,
                exc_info=error is not explained,
                extra={"code": explained.code, "number": explained.number},
            )
            raise
        finally:
            if not logs.stderr_queue().drain(signals.LOG_S):
                discard_buffer(sys.stderr)  # Printing an error would block too.


@click.command()
@node_directory
@json_option
def stop(path: Path) -> None:
    directory = Directory(path)
    running = directory.running()
    if running is None or not stop_process(directory):
        raise NodeNotRunning(f"no node is running in {path}")
    print_document({"stopped": True, "pid": running.pid}, f"stopped process {running.pid}")


@click.command()
@node_directory
@json_option
def reload(path: Path) -> None:
    """Reload a running node's configuration.

    Changes to logging, the API certificate, peer addresses and the registered keys in DIR/clients/
    apply immediately. `medlock config show` lists the settings that need a restart. If the
    configuration is invalid, nothing changes.
    """

    directory = Directory(path)
    running = directory.running()
    if running is None:
        raise NodeNotRunning(f"no node is running in {path}")
    before = read_outcome(directory)
    running.send_signal(signal.SIGHUP)
    if not wait_until(lambda: read_outcome(directory) != before, RELOAD_S):
        raise ResponseTimeout(f"process {running.pid} did not report the result of the reload")
    outcome = read_outcome(directory)
    assert outcome is not None, "the file with the reload's result has disappeared"
    if (error := outcome.error) is not None:
        raise ERRORS[error["number"]](error["cause"], why=error["why"], fix=error["fix"])
    report = [f"process {running.pid} reloaded its configuration"]
    if outcome.changed:
        report.append(f"changed: {', '.join(outcome.changed)}")
    if outcome.restart:
        report.append(f"requires a restart: {', '.join(outcome.restart)}")
    document = {"pid": running.pid, "changed": outcome.changed, "restart": outcome.restart}
    print_document(document, "\n".join(report))


def _loop_factory() -> type[asyncio.AbstractEventLoop] | None:
    try:
        import uvloop  # noqa: PLC0415 - may fail
    except ImportError:
        return None
    return uvloop.Loop
