"""`medlock web-app`: exports the web app as static files, for a web host that no member runs."""

from pathlib import Path

import click

from cli.arguments import EXISTING_FILE, directory_instead, genesis_file, own_file
from cli.output import json_option, print_document
from node.operator.config import public_url
from node.operator.directory import read_genesis
from node.operator.errors import AlreadyExists
from web.files import static_site


@click.command("web-app")
@click.argument("output", type=click.Path(path_type=Path), callback=own_file)
@click.option(
    "--node", "nodes", type=public_url, multiple=True, required=True, help="API URL. Repeatable."
)
@click.option("--genesis", type=EXISTING_FILE, help="The network's genesis file.")
@directory_instead("--genesis")
@json_option
def web_app(
    output: Path, nodes: tuple[str, ...], genesis: Path | None, directory: Path | None
) -> None:
    """Writes the web app's files to the new folder OUTPUT. The exported app can contact only the
    nodes given with --node, and uses the first one by default."""
    network = read_genesis(genesis_file(genesis, directory, "--genesis FILE"))
    if output.exists():
        raise AlreadyExists(f"{output} already exists", fix="choose a new folder")
    for name, content in static_site(network.hash, nodes).items():
        (output / name).parent.mkdir(parents=True, exist_ok=True)
        (output / name).write_bytes(content)
    print_document({"folder": str(output)}, f"exported the web app to {output}")
