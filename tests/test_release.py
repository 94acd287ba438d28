"""What `scripts/release` refuses. The test of the operator's guide builds a real release."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.git import GIT_ENVIRON, commit_all

ROOT = Path(__file__).parents[1]
MODIFIED = "uncommitted changes"
BUILDING = "uv found pyproject.toml scripts\n"
"""What the stand-in for uv prints before it fails, if it runs among the committed files only."""


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("echo >>pyproject.toml", MODIFIED),
        ("echo >>pyproject.toml && git add .", MODIFIED),
        ("rm pyproject.toml", MODIFIED),
        ("git config status.showUntrackedFiles no && touch new.py", MODIFIED),
        ("git tag v1.0", "tagged v1.0, but its version is 1.0rc1"),
        ("git tag v1.0rc1 && git tag -am Release 2.0", "tagged 2.0, but"),
        ("rm -rf .git", "not a Git clone"),
        ("mv .git ..", "not a Git clone"),
        ("touch ignored.py", BUILDING),
        ("git tag v1.0rc1 && git tag verified && git checkout --detach", BUILDING),
    ],
)
def test_a_refused_or_failed_release_keeps_the_previous_one(
    tmp_path: Path, change: str, message: str
) -> None:
    clone, uv = tmp_path / "clone", tmp_path / "uv"
    shutil.copytree(ROOT / "scripts", clone / "scripts")
    (clone / "pyproject.toml").write_text('[project]\nversion = "1.0rc1"\n')
    (clone / ".gitignore").write_text("dist/\nignored.py\n")
    (clone / "dist" / "previous").mkdir(parents=True)
    commit_all(clone)
    uv.write_text("#!/bin/sh\necho uv found * >&2; exit 1\n")
    uv.chmod(0o755)

    done = subprocess.run(
        ["bash", "-c", f"{change} && scripts/release"],
        cwd=clone,
        env=GIT_ENVIRON | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHON": sys.executable},
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 1
    assert message in done.stderr
    assert message == BUILDING or "fix: " in done.stderr
    assert [each.name for each in (clone / "dist").iterdir()] == ["previous"]
