"""The folders that are mounted during the build. Their paths stay the same at run time."""

import json

STANDARD_LIBRARY = "/python/"
BINDINGS = "/world/"
PROJECT = "/0/"
# This package, and the files that it exchanges with `statehouse module build`.
SCRATCH = "/1/"
TIME_ZONES = "/usr/share/zoneinfo/"

with open(SCRATCH + "settings.json", encoding="utf-8") as file:
    _settings = json.load(file)

# The name of the machine's module.
MACHINE: str = _settings["machine"]
# The packages that may draw random numbers at import.
RANDOM_AT_IMPORT: list[str] = _settings["random_at_import"]
# The optional imports that a full build leaves out.
UNUSED_IMPORTS: list[str] = _settings["unused_imports"]
# The project and its editable packages, each with the path that messages show for it.
SOURCES: dict[str, str] = _settings["sources"]
# The folders of installed packages.
PACKAGES: tuple[str, ...] = tuple(_settings["packages"])
# The version and origin of the build computer's time zones, if it has any.
TIME_ZONES_ORIGIN: str | None = _settings["time_zones"]
# How this project adds a package. NAME stands for the package.
HOW_TO_ADD: str = _settings["how_to_add"]


def is_project(path: str) -> bool:
    return path.startswith(tuple(SOURCES))


def is_package(path: str) -> bool:
    return path.startswith(PACKAGES)


def shown(path: str) -> str:
    """Returns the path as the user knows it: relative to the project, or to site-packages."""
    for mount, folder in SOURCES.items():
        if path.startswith(mount):
            return folder + path.removeprefix(mount)
    return path.split("/", 2)[2] if is_package(path) else path
