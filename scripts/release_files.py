"""Writes the text files of a release for `scripts/release`, which runs it in a fresh clone."""

import json
import re
import sys
import tomllib
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from urllib.parse import quote
from zipfile import ZipFile

BUNDLED_LICENSES = {"leveldb": "BSD-3-Clause", "snappy": "BSD-3-Clause"}


def requirements() -> None:
    """Prints the dependencies, with those of all optional features."""
    project = tomllib.loads(Path("pyproject.toml").read_text("utf-8"))["project"]
    wanted = list(project["dependencies"])
    for extra, optional in project["optional-dependencies"].items():
        if not extra.startswith("dev"):
            wanted += optional
    sys.stdout.writelines(f"{requirement}\n" for requirement in wanted)


def allow(wheel: Path, lock: Path) -> None:
    """Adds the hash of plyvel's `wheel` to `lock`. The source's hash stays, for other platforms."""
    digest = sha256(wheel.read_bytes()).hexdigest()
    lines = lock.read_text("utf-8").splitlines(keepends=True)
    (entry,) = (number for number, line in enumerate(lines) if line.startswith("plyvel=="))
    lines.insert(entry + 1, f"    --hash=sha256:{digest} \\\n")
    lock.write_text("".join(lines), "utf-8")


def sbom(of_python_packages: Path, crates: Path) -> None:
    """Prints the bill of materials, with the libraries that are not Python packages."""
    document = json.loads(of_python_packages.read_bytes())
    libraries = {*_web_libraries(), *_crates(crates), *_bundled_libraries()}
    for kind, name, version in sorted(libraries):
        purl = f"pkg:{kind}/{quote(name)}@{quote(version)}"
        component = {"type": "library", "name": name, "version": version}
        component |= {"purl": purl, "bom-ref": purl}
        if kind == "generic":
            component["licenses"] = [{"license": {"id": BUNDLED_LICENSES[name]}}]
        document["components"].append(component)
    references = [component["bom-ref"] for component in document["components"]]
    medlock = document["metadata"]["component"]["bom-ref"]
    document["dependencies"] = [{"ref": medlock, "dependsOn": references}]
    sys.stdout.write(f"{json.dumps(document, indent=2)}\n")


def _web_libraries() -> Iterator[tuple[str, str, str]]:
    lock = json.loads(Path("web/package-lock.json").read_bytes())
    for folder, package in lock["packages"].items():
        if folder and not package.get("dev"):
            yield "npm", folder.rpartition("node_modules/")[2], package["version"]


def _crates(listing: Path) -> Iterator[tuple[str, str, str]]:
    for line in listing.read_text("utf-8").splitlines():
        name, version = line.split()
        yield "cargo", name, version


def _bundled_libraries() -> Iterator[tuple[str, str, str]]:
    for wheel in Path("dist").glob("plyvel-*.whl"):
        with ZipFile(wheel) as archive:
            files = "\n".join(archive.namelist())
        for name, version in re.findall(r"plyvel\.libs/lib(\w+)-\w+\.so\.([\d.]+)", files):
            yield "generic", name, version


if __name__ == "__main__":
    command, *paths = sys.argv[1:]
    {"requirements": requirements, "allow": allow, "sbom": sbom}[command](*map(Path, paths))
