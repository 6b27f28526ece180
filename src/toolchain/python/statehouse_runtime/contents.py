"""Selects the files that the component has at run time, besides the standard library."""

import io
import os
import re
import sys
import zlib
from collections.abc import Iterable, Iterator
from types import ModuleType

from . import archive, errors, files, importer, layout, scan

FILE_BYTES_MAX = 8 << 20
# For all compressed files of the project and its packages. A component has at most 64 MiB by default.
TOTAL_BYTES_MAX = 32 << 20
_NOT_SOURCES = ("build", "dist", "node_modules", "target")
_NOT_DATA = (".c", ".cpp", ".h", ".pxd", ".pyi", ".pyx", ".wasm")


def add_time_zones() -> None:
    """Adds the build computer's time zones. `zoneinfo` prefers the package tzdata, if it is installed."""
    if layout.TIME_ZONES_ORIGIN:
        files.add(archive.cached("time-zones", layout.TIME_ZONES_ORIGIN, _time_zones))
    if folder := _tzdata():

        def prefer_package(zoneinfo: ModuleType) -> None:
            zoneinfo.reset_tzpath([folder])

        importer.after_import("zoneinfo", prefer_package)


def _time_zones() -> Iterator[archive.Item]:
    """Reads the file that has, for each zone, a line with its size and name, and then its data."""
    with open(layout.SCRATCH + "time-zones", "rb") as file:
        while line := file.readline().decode().rstrip("\n"):
            size, name = line.split(" ", 1)
            yield layout.TIME_ZONES + name, False, file.read(int(size))


def _tzdata() -> str | None:
    return next(filter(os.path.isdir, (f"{site}tzdata/zoneinfo" for site in layout.PACKAGES)), None)


def _report_time_zones() -> None:
    if "zoneinfo" not in sys.modules or _tzdata():
        return
    how = layout.HOW_TO_ADD.replace("NAME", "tzdata")
    if not layout.TIME_ZONES_ORIGIN:
        raise scan.BuildError(f"the machine imports `zoneinfo`, but this computer has no time zones; {how}")
    errors.warn(f"the time zones are this computer's ({layout.TIME_ZONES_ORIGIN}); to pin them, {how}")


def add_modules(imported: set[str]) -> None:
    """Adds the project, and the packages that it has loaded or that its functions import."""
    _report_time_zones()
    archives = [("the bindings", _pack("bindings", archive.walk(layout.BINDINGS, lambda _: False), False))]
    loaded = list(map(scan.file_of, list(sys.modules.values())))
    for number, (mount, folder) in enumerate(layout.SOURCES.items()):
        # A workspace's environment also has the members that the machine does not use.
        is_used = (
            mount == layout.PROJECT or folder == "src/" or any(path.startswith(mount) for path in loaded)
        )
        if is_used:
            own = filter(_is_source_or_package_data, archive.walk(mount, _is_outside_project))
            archives.append((folder or "the project", _pack(f"project-{number}", own, False)))
    for number, site in enumerate(layout.PACKAGES):
        for name in sorted(_packages(site, imported)):
            paths = archive.walk(site + name, _is_outside_package)
            archives.append((name, _pack(f"package-{number}-{name}", paths, True)))
    total = 0
    for name, each in sorted(archives, key=lambda pair: len(pair[1].data)):
        total += len(each.data)
        if total <= TOTAL_BYTES_MAX:
            files.add(each)
        else:
            limit = f"the component's files would exceed {TOTAL_BYTES_MAX >> 20} MiB"
            errors.warn(f"{name} is left out, because {limit}; load its modules and data at import")


def _is_outside_project(path: str) -> bool:
    folder, name = os.path.split(path)
    is_output = name in _NOT_SOURCES and not os.path.exists(f"{path}/__init__.py")
    is_environment = os.path.exists(f"{path}/pyvenv.cfg")
    return name.startswith(".") or is_environment or (is_output and f"{folder}/" in layout.SOURCES)


def _is_source_or_package_data(path: str) -> bool:
    """Other files of a project stay out: they may be large, or secret."""
    folder = os.path.dirname(path)
    while folder.count("/") > 1 and not os.path.exists(f"{folder}/__init__.py"):
        folder = os.path.dirname(folder)
    return path.endswith(".py") or (folder.count("/") > 1 and not path.endswith(_NOT_DATA))


def _is_outside_package(path: str) -> bool:
    return path.endswith(("/tests", *_NOT_DATA))


def _pack(name: str, paths: Iterable[str], as_bytecode: bool) -> archive.Archive:
    kept, key = [], io.StringIO()
    for path in paths:
        status = os.stat(path)
        if status.st_size > FILE_BYTES_MAX and not path.endswith(errors.NATIVE_SUFFIXES):
            limit = f"has {status.st_size} bytes, more than {FILE_BYTES_MAX >> 20} MiB"
            errors.warn(f"{layout.shown(path)} {limit}, so it can be read only at import")
            continue
        kept.append(path)
        # An installer replaces files. An editor may change one without changing its size or time.
        version = status.st_ctime_ns if as_bytecode else zlib.crc32(archive.read(path))
        print(path, status.st_size, status.st_mtime_ns, version, file=key)

    def item(path: str) -> archive.Item:
        # The name of a native library is enough to load one that is linked, and to explain the others.
        if path.endswith(errors.NATIVE_SUFFIXES):
            return path, False, b""
        return (
            archive.compiled(path)
            if as_bytecode and path.endswith(".py")
            else (path, False, archive.read(path))
        )

    return archive.cached(name, str(zlib.crc32(os.fsencode(key.getvalue()))), lambda: map(item, kept))


def _packages(site: str, imported: set[str]) -> set[str]:
    """Returns the entries of site-packages that are used, with their metadata and their dependencies."""
    entries = set(os.listdir(site))
    loaded = (path for path in map(scan.file_of, list(sys.modules.values())) if path.startswith(site))
    used = {path.removeprefix(site).partition("/")[0] for path in loaded}
    for name in (*imported, "tzdata"):
        used |= {name.partition(".")[0] + suffix for suffix in ("", ".py")} & entries
    metadata = {
        _normalized(entry.partition("-")[0]): entry for entry in entries if entry.endswith(".dist-info")
    }
    installed = {name: _installed(site + entry) & entries for name, entry in metadata.items()}
    pending = [name for name in metadata if installed[name] & used]
    while pending:
        name = pending.pop()
        if name in metadata and metadata[name] not in used:
            used |= {metadata[name], *installed[name]}
            pending += _requirements(site + metadata[name])
    return used - {"__pycache__"}


def _lines(path: str) -> list[str]:
    return archive.read(path).decode(errors="replace").splitlines() if os.path.isfile(path) else []


def _installed(metadata: str) -> set[str]:
    """Returns the entries of site-packages that hold a distribution's modules."""
    names = {line.partition(",")[0].partition("/")[0] for line in _lines(f"{metadata}/RECORD")}
    return names - {"__pycache__", os.path.basename(metadata)}


def _requirements(metadata: str) -> list[str]:
    """Returns the distributions that a distribution requires, without those of its extras."""
    lines = (line for line in _lines(f"{metadata}/METADATA") if line.startswith("Requires-Dist:"))
    matches = (re.match(r"Requires-Dist:\s*([\w.-]+)(?!.*\bextra\s*==)", line) for line in lines)
    return [_normalized(match[1]) for match in matches if match]


def _normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()
