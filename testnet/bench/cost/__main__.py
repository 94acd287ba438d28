"""Counts the work of each common operation, and prints one line of JSON for each. With --check or
--update, prints a table of the counts beside those of the last release instead."""

import json
import mimetypes
import os
import random
import sys
from argparse import ArgumentParser, Namespace
from cProfile import Profile
from importlib import import_module, metadata
from importlib.machinery import SourceFileLoader
from multiprocessing import get_context
from pathlib import Path

from testnet.bench.cost import budgets, release
from testnet.bench.cost.counts import Cost
from testnet.bench.cost.loop import VirtualClock

# ruff: noqa: T201 - this module is a command
_COMPILE = SourceFileLoader.source_to_code.__code__
_PREFIX = budgets.__name__.partition("testnet")[0]
"""What precedes the names of modules in an installed package."""


def main() -> None:
    options = _options()
    if os.environ.get("PYTHONHASHSEED") != "0":
        # The order of a set decides how soon a search of it ends. Python sets the seed at startup.
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})  # noqa: S606
    bundle = options.bundle and options.bundle.read_bytes()
    costs = _count(bundle, native=not (options.check or options.update))
    if folder := options.check or options.update:
        print("\n".join(release.comparison(folder, costs)))
    else:
        for name, cost in costs.items():
            print(json.dumps({"operation": name, **cost.counts}))
    if options.calls:
        options.calls.write_text(
            json.dumps({name: cost.by_function for name, cost in costs.items()})
        )
    if options.update:
        budgets.save(options.update, costs)
    if options.check and not budgets.CALLS_ARE_COMPARABLE:
        print("Function calls are not checked, because that requires Python 3.15.", file=sys.stderr)
    if options.check and (problems := list(budgets.problems(options.check, costs))):
        fix = (
            "Remove any added work. To accept the new counts instead, run `python -m "
            f"{__package__} --update {options.check}`, and explain each increase in the commit."
        )
        sys.exit("\n".join([*problems, fix]))


def _options() -> Namespace:
    parser = ArgumentParser(
        f"python -m {__package__}",
        description=__doc__,
        epilog="Budgets are counted without the native library, even if it is installed.",
    )
    parser.add_argument("calls", nargs="?", type=Path, help="a JSON file for the calls by function")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--check", type=Path, metavar="DIR", help="fail unless the counts fit the budgets in DIR")
    add("--update", type=Path, metavar="DIR", help="save the counts as the budgets in DIR")
    add("--bundle", type=Path, metavar="FILE", help="use a Synthea bundle as the varied resources")
    options = parser.parse_args()
    for path in (options.check, options.update, options.bundle):
        if path and not path.exists():
            parser.error(f"{path} does not exist")
    if options.update and not budgets.CALLS_ARE_COMPARABLE:
        parser.error("--update requires Python 3.15, because each version makes different calls")
    return options


def _count(bundle: bytes | None, *, native: bool) -> dict[str, Cost]:
    # An installed node has bytecode. Another process compiles it, so that this is not counted.
    sys.dont_write_bytecode = False
    compiler = get_context("fork").Process(target=_import_node)
    compiler.start()
    compiler.join()
    # The system's media types and the search for installed packages differ between machines.
    mimetypes.knownfiles = []
    metadata.version("medlock")
    # IDs and serial numbers decide when the state tree's buckets split, which is expensive.
    os.urandom = random.Random(0).randbytes  # noqa: S311
    # `secrets` has its own reference to that function. Unseeded, it moves `bytes` by up to 2%.
    vars(random)["_urandom"] = random.Random(1).randbytes  # noqa: S311
    clock = VirtualClock()
    with clock.installed():  # Before the imports, because some modules keep the clock they find.
        with Profile() as imports:
            _import_node()
        if any(entry.code == _COMPILE for entry in imports.getstats()):
            print("Bytecode cannot be saved, so node start counts too many calls.", file=sys.stderr)
        # An earlier import would load the node's modules before they are counted.
        from testnet.bench.cost.operations import count_operations  # noqa: PLC0415 - so only now

        # The importer is part of the command line, which is a layer above this package.
        importer = import_module(_PREFIX + "cli.dev.bench").import_folder
        return count_operations(clock, imports, importer, bundle, native=native)


def _import_node() -> None:
    """Imports what `medlock run` does."""
    for name in ("cli.node.process", "gateway.plugin", "node.daemon"):
        import_module(_PREFIX + name)


if __name__ == "__main__":
    main()
