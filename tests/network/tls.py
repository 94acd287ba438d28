"""Sets up nodes as in production, with certificates for DNS names from a private authority."""

from functools import cache
from pathlib import Path

import aiohttp.connector

from client.outgoing import tls_context
from node.operator.directory import Directory
from tests.support.certificates import Authority
from tests.support.settings import write
from tests.support.zygote import temporary_folder


@cache
def authority() -> Authority:
    """Returns the authority of this test process, whose aiohttp clients trust it from now on."""
    made = Authority(temporary_folder())
    aiohttp.connector._SSL_CONTEXT_VERIFIED.load_verify_locations(made.root)
    tls_context().load_verify_locations(made.root)
    return made


def trust() -> dict[str, str]:
    """Returns the environment variable that makes a command trust the authority."""
    return {"SSL_CERT_FILE": str(authority().root)}


def secure(path: Path, files: Path = Path()) -> str:
    """Gives the node in `path` a new certificate chain, and returns the URL for other members.

    The chain and its key go in the folder `files`, relative to `path`. The certificate names no IP
    address, and `localhost` stands for the node's public name, because it resolves everywhere.
    """
    directory = Directory(path)
    port = directory.load_config({}, {}).config.api_listen.rpartition(":")[2]
    authority().issue(path / files, f"api.{path.name}.example", "localhost", days=(-1, 90))
    paths = f'tls_certificate = "{files}/api.pem"\ntls_key = "{files}/api.key"'
    write(directory, "api", f'listen = "0.0.0.0:{port}"\n{paths}')
    return f"https://localhost:{port}"
