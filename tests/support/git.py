"""Creates Git repositories for tests."""

import os
import subprocess
from pathlib import Path

GIT_ENVIRON = {name: text for name, text in os.environ.items() if not name.startswith("GIT_")} | {
    "GIT_CONFIG_GLOBAL": os.devnull
}
"""An environment without the developer's Git settings, or the variables that a Git hook gets."""


def commit_all(folder: Path) -> None:
    """Turns `folder` into a repository with one commit, which contains its files."""
    for arguments in (
        "init --quiet",
        "config user.name Someone",
        "config user.email someone@example.org",
        "add --all",
        "commit --quiet --message Begin",
    ):
        subprocess.run(["git", *arguments.split()], cwd=folder, env=GIT_ENVIRON, check=True)
