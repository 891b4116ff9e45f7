#!/usr/bin/env python3
"""Builds the manual as a site with navigation and search, in target/site.

The pages are those that docs/SUMMARY.md lists. They link to each other as files of the repository,
so they are first copied into the site's layout, with their links adapted. mdBook does the rest.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
BOOK = ROOT / "target/site-source"
SITE = ROOT / "target/site"

# The target of a Markdown link, image or link definition, without its anchor. A URL does not match,
# because it contains a colon.
LINK = re.compile(r"(?:(?<=\]\()|(?<=\]: ))[^)#:\s]+(?=[)#]|$)")
# The opening or closing line of a code block, up to the end of the language's name.
FENCE = re.compile(r"\s*```\w*")


def place_in_site(file: Path) -> Path:
    """Returns a file's place in mdBook's source folder, which merges docs/ and the top level."""
    relative = file.relative_to(DOCS if file.is_relative_to(DOCS) else ROOT)
    if relative.name == "README.md":
        relative = relative.with_name("index.md")
    return BOOK / "src" / relative


def copy_to_site(file: Path, content: bytes) -> None:
    place = place_in_site(file)
    place.parent.mkdir(parents=True, exist_ok=True)
    place.write_bytes(content)


@dataclass
class Manual:
    pages: set[Path]
    # The address of the repository's files, for links to what the site does not contain.
    repository: str

    def stage(self, page: Path) -> None:
        """Copies a page into mdBook's source folder."""
        lines = []
        is_code = False
        for line in page.read_text(encoding="utf-8-sig").splitlines():
            if fence := FENCE.match(line):
                is_code = not is_code
                # The words after the language are instructions for the tests of the pages.
                lines.append(fence[0])
            elif is_code:
                lines.append(line)
            else:
                lines.append(LINK.sub(lambda link: self.adapt_link(page, link[0]), line))
        copy_to_site(page, "\n".join([*lines, ""]).encode())

    def adapt_link(self, page: Path, link: str) -> str:
        """Returns the site's version of a link. A picture or data file in docs/ is copied too."""
        target = (page.parent / link).resolve()
        if not target.exists():
            sys.exit(f"{page.relative_to(ROOT)} links to {link}, which does not exist")

        is_attachment = target.is_relative_to(DOCS) and target.is_file() and target.suffix != ".md"
        if is_attachment:
            copy_to_site(target, target.read_bytes())
        elif target not in self.pages:
            return f"{self.repository}/{target.relative_to(ROOT).as_posix()}"
        return os.path.relpath(place_in_site(target), place_in_site(page).parent)


def listed_pages() -> set[Path]:
    """Returns the pages in the navigation, and exits if a page of the manual is not among them."""
    pages = {(DOCS / link).resolve() for link in LINK.findall(SUMMARY.read_text(encoding="utf-8"))}
    for folder in ["user", "reference", "zh"]:
        for page in (DOCS / folder).rglob("*.md"):
            if page not in pages:
                sys.exit(f"add {page.relative_to(DOCS)} to docs/SUMMARY.md")
    return pages


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--repository",
        default=ROOT.as_uri(),
        help="the address for links to source files (default: this clone)",
    )
    arguments = parser.parse_args()
    mdbook = shutil.which("mdbook") or shutil.which(ROOT / "target/site-tools/bin/mdbook")
    if mdbook is None:
        sys.exit("install mdBook 0.5 first, for example with `cargo install --locked mdbook`")

    shutil.rmtree(BOOK, ignore_errors=True)
    manual = Manual(listed_pages(), arguments.repository.rstrip("/"))
    for page in [SUMMARY, *manual.pages]:
        manual.stage(page)
    for name in ["book.toml", "site.css"]:
        shutil.copy(DOCS / "site" / name, BOOK)
    (BOOK / "theme").mkdir()
    shutil.copy(ROOT / "ui/src/icon.svg", BOOK / "theme/favicon.svg")

    subprocess.run([mdbook, "build", "--dest-dir", SITE, BOOK], check=True)
    print(f"Open {(SITE / 'index.html').as_uri()}")


if __name__ == "__main__":
    main()
