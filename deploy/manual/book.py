"""Turns the pages that docs/SUMMARY.md lists into a book for mdBook. `build` runs both steps.

book.py stage SOURCE         copies the pages into SOURCE, with a page for each source file that they link to
book.py finish SOURCE BOOK   checks the links of the rendered BOOK, and adds llms.txt and llms-full.txt
"""

import html
import posixpath
import re
import shutil
import subprocess
import sys
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
SUMMARY = "docs/SUMMARY.md"
# A block of code, a span of code, or the target of a link. Only the last has a group.
LINK = re.compile(r"^```.*?^```|`[^`\n]*`|(?<=\]\()([^)\s]+)(?=\))", re.DOTALL | re.MULTILINE)
ENTRY = re.compile(r" *- \[(.+)\]\((.+)\)")
# By the first page that each generator writes below `api`.
REFERENCES = {
    "typescript/index.html": "TypeScript and JavaScript",
    "python/statehouse.html": "Python",
    "go.md": "Go",
    "rust-guest/statehouse_guest/index.html": "Rust: machines",
    "rust/statehouse/index.html": "Rust: the client and the node",
}
SOURCE_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark">
<title>{path}</title>
<h1>{path}</h1>
<pre>{content}</pre>
"""
INTRODUCTION = """# Statehouse

> Statehouse runs state machines, compiled to WebAssembly, on a cluster with Raft. A machine has commands,
> queries and tables, and must be deterministic. Each link leads to a page in Markdown, and llms-full.txt has
> all of them.
"""


def is_external(target: str) -> bool:
    return bool(re.match(r"[a-z]+:", target))


def resolve(page: str, target: str) -> str:
    """The path of a link's target, from the root."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), target))


def relative(page: str, path: str) -> str:
    return posixpath.relpath(path, posixpath.dirname(page) or ".")


def staged_name(page: str) -> str:
    return re.sub(r"README\.md$", "index.md", page)


@cache
def tracked_files() -> list[str]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return sorted(name for name in names if (ROOT / name).is_file())


def write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


class Stage:
    """The folder from which mdBook reads. It has the layout of the repository."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        entries = ENTRY.findall((ROOT / SUMMARY).read_text())
        self.pages = [resolve(SUMMARY, target) for _, target in entries]

    def fill(self) -> None:
        of_manual = {name for name in tracked_files() if re.fullmatch(r"docs/.*\.md", name)}
        if unlisted := sorted(of_manual - {SUMMARY, *self.pages}):
            sys.exit(f"{SUMMARY} lacks {', '.join(unlisted)}: list each page there")
        for page in self.pages:
            write(self.folder / staged_name(page), self.relinked(page, page))
        references = [
            (path, title) for path, title in REFERENCES.items() if (self.folder / "api" / path).exists()
        ]
        summary = self.relinked(SUMMARY, "SUMMARY.md")
        if references:
            links = "".join(f"- [{title}]({path})\n" for path, title in references)
            write(self.folder / "api/index.md", f"# The libraries' references\n\n{links}")
            summary += "- [The libraries' references](api/index.md)\n"
            summary += "".join(
                f"  - [{title}](api/{path})\n" for path, title in references if path.endswith(".md")
            )
        write(self.folder / "SUMMARY.md", summary)

    def relinked(self, page: str, place: str) -> str:
        """The text of a page, with links that work from `place`."""

        def replace(found: re.Match[str]) -> str:
            target, mark, anchor = (found[1] or "").partition("#")
            if not target or is_external(target):
                return found[0]
            path = resolve(page, target)
            if not (ROOT / path).exists():
                sys.exit(f"{page} links to {target}, which does not exist")
            if path in self.pages:
                return relative(place, staged_name(path)) + mark + anchor
            return relative(place, self.add_source(path))

        return LINK.sub(replace, (ROOT / page).read_text())

    def add_source(self, path: str) -> str:
        """Makes a file or folder of the repository readable in a browser. Returns its path in the book."""
        file = ROOT / path
        # mdBook would change a link with ".md" anywhere in it.
        name = f"source/{path.replace('.md', '-md')}.html"
        if file.is_dir():
            names = [
                each for each in tracked_files() if each.startswith(f"{path}/") and not each.endswith(".wasm")
            ]
            links = [(relative(name, self.add_source(each)), each.removeprefix(f"{path}/")) for each in names]
            content = "\n".join(
                f'<a href="{html.escape(link)}">{html.escape(text)}</a>' for link, text in links
            )
        else:
            try:
                content = html.escape(file.read_text())
            except UnicodeDecodeError:
                (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, self.folder / path)
                return path
        write(self.folder / name, SOURCE_PAGE.format(path=html.escape(path), content=content))
        return name


class RenderedPage(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(file.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and (tag, name) in {("a", "href"), ("img", "src")} and not is_external(value):
                self.links.append(unquote(value))


def broken_links(book: Path, pages: list[str]) -> list[str]:
    read = cache(RenderedPage)
    broken = []
    for page in (page.removesuffix(".md") + ".html" for page in pages):
        for link in read(book / page).links:
            target, _, anchor = link.partition("#")
            file = book / (resolve(page, target) if target else page)
            if not file.exists() or (anchor and anchor not in read(file).anchors):
                broken.append(f"{page} has a broken link to {link}")
    return broken


def linked_from_root(page: str, text: str) -> str:
    def replace(found: re.Match[str]) -> str:
        if not found[1] or is_external(found[1]):
            return found[0]
        target, mark, anchor = found[1].partition("#")
        return (resolve(page, target) if target else page) + mark + anchor

    return LINK.sub(replace, text)


def finish(source: Path, book: Path) -> None:
    index, pages = INTRODUCTION, []
    for line in (source / "SUMMARY.md").read_text().splitlines():
        if entry := ENTRY.fullmatch(line):
            index += f"{line.strip()}\n"
            pages.append(entry[2])
        elif line.startswith("# "):
            index += f"\n#{line}\n\n"
    if broken := broken_links(book, pages):
        sys.exit("\n".join(broken))
    texts = {page: (source / page).read_text() for page in pages}
    for page, text in texts.items():
        write(book / page, text)
    write(book / "llms.txt", index)
    parts = (f"<!-- {page} -->\n\n{linked_from_root(page, text)}" for page, text in texts.items())
    write(book / "llms-full.txt", "\n".join(parts))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["stage", source]:
            Stage(Path(source)).fill()
        case ["finish", source, book]:
            finish(Path(source), Path(book))
        case _:
            sys.exit(__doc__)
