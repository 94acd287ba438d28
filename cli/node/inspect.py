"""`medlock inspect`: checks the directory of a stopped node."""

from pathlib import Path

import click

from cli.arguments import node_directory
from cli.output import Bar, json_option, lines, print_document
from gateway.inspection import inspect_gateway
from node.maintenance.inspection import STEPS, inspect_directory
from node.operator.directory import Directory
from node.operator.errors import DirectoryInUse, Exit, NotANodeDirectory


@click.command()
@node_directory
@click.option(
    "--deep", is_flag=True, help="Also read all blocks, keys, attachments and gateway files."
)
@json_option
def inspect(path: Path, *, deep: bool) -> int:
    """Checks the node's chain, vote record and attachments. Exits with code 7 if any is damaged."""
    directory = Directory(path)
    if (running := directory.running()) is not None:
        raise DirectoryInUse(f"data directory is in use by process {running.pid}")
    if not directory.config_path.is_file():
        raise NotANodeDirectory(f"{path} is not a node directory: node.toml is missing")
    with Bar("Inspecting", STEPS) as bar:
        parts = inspect_directory(directory, bar.to, deep=deep)
        if deep:
            parts += inspect_gateway(directory)
    document = {
        part.name: {"intact": part.problem is None, "problem": part.problem, **part.found}
        for part in parts
    }
    text = []
    for part in parts:
        text.append(f"{part.name}: {part.problem or 'intact'}")
        if part.found:
            text += [f"  {line}" for line in lines(part.found).splitlines()]
        if part.problem and part.fix:
            text.append(f"  fix: {part.fix}")
    print_document(document, "\n".join(text))
    return Exit.OK if all(part.problem is None for part in parts) else Exit.INTEGRITY
