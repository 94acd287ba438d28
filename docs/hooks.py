"""MkDocs hooks that add the generated reference pages and the top-level documents to the site."""

import pkgutil
import posixpath
import re
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Final

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT: Final = Path(__file__).parents[1]
TOP_LEVEL: Final = {"SECURITY.md": "security.md", "CHANGELOG.md": "changelog.md"}
"""The documents in the repository's root, and their paths on the site."""
_LINK: Final = re.compile(r"(?<=\]\()(?!https?:)[^)#]+")


def generators() -> dict[str, ModuleType]:
    """Returns the module that generates each reference page, by the page's path on the site."""
    # `docs` is not an installed package, and MkDocs resets the path after it has loaded this file.
    if str(ROOT) not in sys.path:
        sys.path.append(str(ROOT))
    found = {}
    for module in pkgutil.iter_modules([ROOT / "docs" / "generated"]):
        found[f"reference/{module.name}.md"] = import_module(f"docs.generated.{module.name}")
    return found


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds the generated pages to the site."""
    for path, generator in generators().items():
        files.append(File.generated(config, path, content="\n\n".join(generator.page())))
    for name, path in TOP_LEVEL.items():
        files.append(File.generated(config, path, abs_src_path=str(ROOT / name)))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Rewrites repository links for the site, and links each numbered statement to its tests."""
    pages = generators()
    on_site = TOP_LEVEL | {generator.SOURCE: path for path, generator in pages.items()}
    folder = posixpath.dirname(page.file.src_uri)
    source_folder = "" if page.file.src_uri in TOP_LEVEL.values() else f"docs/{folder}"

    def relative(path: str) -> str:
        return posixpath.relpath(path, folder or ".")

    def rewritten(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(source_folder, link[0]))
        return relative(on_site.get(target, target.removeprefix("docs/")))

    markdown = _LINK.sub(rewritten, markdown)
    evidence = relative("reference/evidence.md")
    label = pages["reference/evidence.md"].LABEL
    return str(label.sub(rf'<a id="\1"></a>[**\1**]({evidence}#\1)', markdown))
