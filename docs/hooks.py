"""MkDocs hooks that add the generated reference pages and the top-level documents to the site."""

import pkgutil
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Final

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

ROOT: Final = Path(__file__).parents[1]
LINKS: Final = {
    "](../SECURITY.md": "](security.md",
    "](../CHANGELOG.md": "](changelog.md",
    "](docs/": "](",
}
"""Links that work in the repository, and their equivalents on the site."""

# MkDocs loads this file by its path, and `docs` is not an installed package.
sys.path.append(str(ROOT))


def generators() -> dict[str, ModuleType]:
    """Returns the module that generates each reference page, by the page's path on the site."""
    found = {}
    for module in pkgutil.iter_modules([ROOT / "docs" / "generated"]):
        found[f"reference/{module.name}.md"] = import_module(f"docs.generated.{module.name}")
    return found


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds the generated pages to the site."""
    for path, generator in generators().items():
        files.append(File.generated(config, path, content="\n\n".join(generator.page())))
    for name in ("SECURITY.md", "CHANGELOG.md"):
        files.append(File.generated(config, name.lower(), abs_src_path=str(ROOT / name)))
    return files


def on_page_markdown(markdown: str, **_: object) -> str:
    """Rewrites repository links for the site, and links each numbered statement to its tests."""
    for in_repository, on_site in LINKS.items():
        markdown = markdown.replace(in_repository, on_site)
    pages = generators()
    for path, generator in pages.items():
        markdown = markdown.replace(f"](../{generator.SOURCE}", f"]({path}")
    label = pages["reference/evidence.md"].LABEL
    return str(label.sub(r'<a id="\1"></a>[**\1**](reference/evidence.md#\1)', markdown))
