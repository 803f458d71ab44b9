"""Builds the manual with mdBook, and checks the links of the result. Usage: book.py MDBOOK DIRECTORY

Pages keep their paths in the repository, so the same relative links work there and in the book. Other files that pages
link to are copied into the book, which therefore needs no host for the sources.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

REPOSITORY = Path(__file__).resolve().parent.parent
DOCS = REPOSITORY / "docs"

SUMMARY_LINK = re.compile(r"(?<=\]\()[^)]+")
HTML_LINK = re.compile(r'(?P<tag><(?:a|img)\b[^>]*? (?:href|src)=)"(?P<url>[^"]*)"')
HTML_ID = re.compile(r'<[^>]* id="([^"]*)"')
# Other files get the suffix .txt, because a browser would download them.
SHOWN_BY_BROWSERS = {".json", ".png", ".svg", ".txt"}


def copy(source: Path, destination: Path) -> None:
    destination.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, destination)


def collect_pages(project: Path) -> None:
    """Creates an mdBook project with the pages that docs/SUMMARY.md lists."""

    def collect(link: re.Match[str]) -> str:
        page = os.path.relpath(DOCS / link[0], REPOSITORY)
        if not (REPOSITORY / page).is_file():
            sys.exit(f"docs/SUMMARY.md: {link[0]}: there is no such file")
        copy(REPOSITORY / page, project / "src" / page)
        return page

    # Pages link to the summary, so it is a page too.
    summary = (DOCS / "SUMMARY.md").read_text("utf-8") + "\n---\n\n[Contents](SUMMARY.md)\n"
    (project / "src/SUMMARY.md").write_text(SUMMARY_LINK.sub(collect, summary), "utf-8")
    for name in ("book.toml", "book.css"):
        copy(DOCS / name, project / name)


def target_of(page: Path, url: str) -> Path | None:
    """Returns the file that a link on `page` names, or None for a link to another site."""
    parts = urlsplit(html.unescape(url))
    if parts.scheme or parts.netloc:
        return None
    return (page.parent / unquote(parts.path)).resolve() if parts.path else page


def attach_linked_files(book: Path, page: Path) -> None:
    """Copies the repository's files that `page` links to into the book, and points the links at the copies."""

    def attach(link: re.Match[str]) -> str:
        target = target_of(page, link["url"])
        if target is None or not target.is_relative_to(book):
            return link[0]
        source = REPOSITORY / target.relative_to(book)
        if not source.is_file():
            return link[0]
        suffix = "" if source.suffix in SHOWN_BY_BROWSERS else ".txt"
        copy(source, target.with_name(target.name + suffix))
        return f'{link["tag"]}"{link["url"]}{suffix}"'

    page.write_text(HTML_LINK.sub(attach, page.read_text("utf-8")), "utf-8")


def broken_links(book: Path, pages: list[Path]) -> Iterator[str]:
    """Describes each link that leads to no file or heading of the book."""
    anchors = {page: set(HTML_ID.findall(page.read_text("utf-8"))) for page in pages}
    for page in pages:
        for _, url in HTML_LINK.findall(page.read_text("utf-8")):
            target = target_of(page, url)
            if target is None:
                continue
            anchor = unquote(urlsplit(url).fragment)
            if not (target.is_relative_to(book) and target.is_file()):
                yield f"{page.relative_to(book)}: {url}: the book has no such file"
            elif anchor and anchor not in anchors.get(target, ()):
                yield f"{page.relative_to(book)}: {url}: there is no such heading"


def build(mdbook: str, book: Path) -> None:
    with tempfile.TemporaryDirectory() as project:
        collect_pages(Path(project))
        if subprocess.run([mdbook, "build", project, "--dest-dir", book]).returncode != 0:
            sys.exit("mdBook failed")
    pages = sorted(book.rglob("*.html"))
    for page in pages:
        attach_linked_files(book, page)
    if broken := list(broken_links(book, pages)):
        sys.exit("\n".join(broken))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    build(sys.argv[1], Path(sys.argv[2]).resolve())
